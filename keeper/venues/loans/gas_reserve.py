"""Compute the gas that the guard's account must hold on a chain. No I/O.

The guard acts in a crash, when gas costs hundreds of times its usual price. The protection state,
the gas alert and the advice of `keeper wallet balances` therefore all use the chain's crash fee.
"""

from dataclasses import dataclass

from keeper.chain.gas_estimates import MARGIN_PPM, CallKind, GasEstimates
from keeper.common.chains.facts import GWEI, crash_fee
from keeper.common.condition import Remedy
from keeper.common.formatting import chain_name, gas, round_up
from keeper.common.units import USD, ChainId, ppm_ceil
from keeper.transactions.fees import URGENT_GAS_PPM

SHOWN_WEI = 10**14
"""Amounts of gas are shown rounded down to this."""
OPEN_FEE_PPM, OPEN_FIXED_FEE = 3_000, 2 * USD
"""The default fee of an order that others may execute. It pays a rollup's gas on a calm day."""
ADVISED_RESCUES = 3
"""The advised balance pays for this many rescues of each loan in a crash. A balance below one
rescue is reported."""


def gas_limit(simulated: int, *, varies: bool = False) -> int:
    """Return the limit that a simulated call needs. A vault's gas `varies` with its markets."""
    return ppm_ceil(simulated, URGENT_GAS_PPM if varies else MARGIN_PPM)


def rescue_gas(
    estimates: GasEstimates,
    chain: ChainId,
    *,
    delivers: bool = False,
    unwinds: bool = False,
    repayment: int = 0,
    sale: int = 0,
) -> int:
    """Return the gas of one rescue on the loan's chain, with each step that it may need.

    `repayment` and `sale` are the gas limits that simulations gave. An order without a simulation
    counts as an unwind, because it may withdraw from a vault and swap.
    """
    units = repayment or estimates.with_approval(chain, CallKind.REPAYMENT)
    units += estimates.largest(chain, CallKind.BRIDGE_DELIVERY) if delivers else 0
    return units + max(sale, estimates.units(chain, CallKind.UNWIND) if unwinds else 0)


def transfer_gas(estimates: GasEstimates, chain: ChainId, *, ordered: bool = False) -> int:
    """Return the gas of sending funds from a chain over a bridge, before its simulation.

    A bridge order needs no approval, but may withdraw from a vault, which costs about a repayment.
    """
    first = estimates.units(chain, CallKind.REPAYMENT if ordered else CallKind.APPROVAL)
    return first + estimates.largest(chain, CallKind.BRIDGE_SEND)


@dataclass(frozen=True, slots=True)
class GasNeed:
    """The gas that one rescue needs on one chain.

    Args:
        chain: where it is paid.
        balance: of the guard's account, in wei.
        units: the gas of the rescue.
        price: the current price of gas in wei.
        value: wei that it pays besides gas, such as a bridge's fee.
        value_rise: wei that a crash adds to `value`.
        loans: how many loans this balance serves. A crash reaches them all.
    """

    chain: ChainId
    balance: int
    units: int
    price: int
    value: int = 0
    value_rise: int = 0
    loans: int = 1

    @property
    def crash_wei(self) -> int:
        """Its cost at the chain's crash fee."""
        return max(self.units * crash_fee(self.chain, self.price) + self.value + self.value_rise, 1)

    @property
    def advised_wei(self) -> int:
        """The balance that the owner is advised to keep."""
        return ADVISED_RESCUES * max(self.loans, 1) * self.crash_wei

    def affordable(self, fee_cap: int) -> int:
        """Return the part of its gas that the balance and a cap pay at 1.5 times the price."""
        wei = max(min(self.balance - self.value, fee_cap), 0)
        return min(self.units, 2 * wei // max(3 * self.price, 1))

    @property
    def is_short_now(self) -> bool:
        """Whether the balance cannot pay for it at the current price."""
        return self.balance < max(self.units * self.price + self.value, 1)

    @property
    def is_short(self) -> bool:
        """Whether the balance cannot pay for it in a crash."""
        return self.balance < self.crash_wei

    @property
    def is_in_spike(self) -> bool:
        """Whether the current price has reached the chain's crash fee."""
        return crash_fee(self.chain, self.price) == self.price

    @property
    def text(self) -> str:
        """A clause that compares the balance with the cost."""
        fee = crash_fee(self.chain, self.price)
        when = "the current fee" if self.is_in_spike else "a crash's fee"
        return (
            f"the guard's account has {gas(self.balance, self.chain)} for gas on"
            f" {chain_name(self.chain)}, and a rescue needs {gas(self.crash_wei, self.chain)}"
            f" at {when} of {fee / GWEI:.3g} gwei"
            + (", with the bridge's fee" if self.value_rise else "")
        )


def gas_remedy(need: GasNeed, funding_address: str) -> Remedy:
    """Return the step that brings an account's gas on one chain to the advised balance."""
    missing = gas(round_up(need.advised_wei - need.balance + SHOWN_WEI - 1), need.chain)
    return Remedy(f"Send {missing} as gas on {chain_name(need.chain)} to", funding_address)
