"""Estimate the gas of a lending venue's liquidations, and its price."""

from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Fees, Header
from keeper.venues.port import urgent_price


class LiquidationGas:
    """The gas of one venue. `units` is the first estimate, under the Osaka fork."""

    def __init__(self, units: int) -> None:
        self.units = units
        """The gas of one liquidation with its sale: an assumption until one has been simulated."""
        self._amsterdam = False
        """Whether the chain has the gas prices of Amsterdam, the Ethereum fork after Osaka."""
        self._estimate: tuple[Header, int] | None = None

    def has_fees_after(self, time_s: int) -> bool:
        """Return whether the fees are those of a later block."""
        return self._estimate is not None and self._estimate[0].timestamp > time_s

    def set_fees(self, head: Header, fees: Fees) -> None:
        """Take the chain's fees at a block."""
        if fees.amsterdam and not self._amsterdam:
            self._amsterdam = True
            self.units = self.for_fork(self.units)
        self._estimate = head, urgent_price(fees)

    def price_wei(self, head: Header) -> int:
        """Return the gas price: the last estimate, moved by the change of the base fee since."""
        then, estimate = self._estimate or (head, 0)
        price: int = head.base_fee + max(0, estimate - then.base_fee)
        return price

    def for_fork(self, osaka_gas: int) -> int:
        """Convert gas under the Osaka fork to this chain's fork, by the ratio for a liquidation."""
        measured = CallKind.LIQUIDATION.measured
        return osaka_gas * measured(self._amsterdam) // measured(False)

    def learn(self, gas_used: int) -> None:
        """Learn the gas of an act's single call from its simulation or its receipt."""
        # One expensive route or token must not make every other position look small.
        self.units = min(gas_used, self.units * 5 // 4)
