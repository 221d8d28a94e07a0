"""Estimate the gas of calls that cannot be simulated yet, to price plans and balances.

An estimate is the highest of this keeper's recent receipts for that kind of call, on that chain and
under its current gas schedule. Before the first receipt it is a measured figure plus 25 %.
Tests compare the figures with fresh measurements; docs/reference/gas.md gives their sources.

A gas schedule is that of Ethereum's Osaka hard fork, or of its successor Amsterdam.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum, auto

from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId, ppm_ceil

MARGIN_PPM = 1_250_000
"""Allows for tokens and venues that use more gas than the measured ones."""
MAX_AGE_S = 14 * 86_400
"""Older receipts are ignored, because an outlier may prevent the calls that would replace it."""
Receipts = Mapping[tuple[ChainId, str], Sequence[tuple[int, int]]]
"""The Unix time and the gas of recent successful calls, by chain and `GasEstimates.label`."""
_APPROVE = bytes.fromhex("095ea7b3")  # the selector of ERC-20 approve


class CallKind(StrEnum):
    """A kind of transaction. The transaction store keeps these values with the gas of receipts.

    UNWIND repays a loan by selling its collateral, AWARD executes a won task, and HEADER posts a
    snapshot's sealed header. DECIDING_VOTE is the last vote needed to migrate to a new vault.
    """

    APPROVAL = auto()
    TOKEN_TRANSFER = auto()
    REPAYMENT = auto()
    UNWIND = auto()
    LIQUIDATION = auto()
    BRIDGE_SEND = auto()
    BRIDGE_DELIVERY = auto()
    AWARD = auto()
    OPEN_ORDER = auto()
    FILL_ORDER = auto()
    WITHDRAWAL_REQUEST = auto()
    CREDIT_REQUEST = auto()
    CREDIT_RENEWAL = auto()
    TRADE = auto()
    VAULT_TRANSFER = auto()
    HEADER = auto()
    DECIDING_VOTE = auto()

    def measured(self, amsterdam: bool) -> int:
        """Return the measured gas under a schedule."""
        return MEASURED[self][amsterdam]

    def assumed(self, amsterdam: bool) -> int:
        """Return the estimate for a chain without receipts."""
        return ppm_ceil(self.measured(amsterdam), MARGIN_PPM)


MEASURED = {
    CallKind.APPROVAL: (45_791, 127_711),
    CallKind.TOKEN_TRANSFER: (51_194, 140_414),
    CallKind.REPAYMENT: (218_310, 275_410),
    CallKind.UNWIND: (865_588, 1_642_246),
    CallKind.LIQUIDATION: (464_529, 675_681),
    CallKind.BRIDGE_SEND: (169_914, 348_338),
    CallKind.BRIDGE_DELIVERY: (237_401, 415_141),
    CallKind.AWARD: (221_441, 457_481),
    CallKind.OPEN_ORDER: (253_781, 1_054_061),
    CallKind.FILL_ORDER: (88_819, 273_659),
    CallKind.WITHDRAWAL_REQUEST: (71_044, 240_984),
    CallKind.CREDIT_REQUEST: (48_204, 130_224),
    CallKind.CREDIT_RENEWAL: (60_216, 61_716),
    CallKind.TRADE: (199_583, 392_723),
    CallKind.VAULT_TRANSFER: (95_449, 199_481),
    CallKind.HEADER: (64_878, 73_678),
    CallKind.DECIDING_VOTE: (131_517, 485_597),
}
"""The gas of each kind under Osaka and under Amsterdam."""


class GasEstimates:
    """The estimates of one keeper; `receipts` returns those in its transaction store."""

    def __init__(self, receipts: Callable[[], Receipts] = dict) -> None:
        self._receipts = receipts
        self._amsterdam: dict[ChainId, bool] = {}

    def observe(self, chain: ChainId, amsterdam: bool) -> None:
        """Note a chain's gas schedule, as `Chain.fees` reports it."""
        self._amsterdam[chain] = amsterdam

    def label(self, chain: ChainId, kind: CallKind | None, bridge: bytes, data: bytes) -> str:
        """Return the name under which a call's gas is stored, or "" if it is not stored."""
        if data.startswith(_APPROVE):
            kind, bridge = CallKind.APPROVAL, b""
        return "" if kind is None else f"{self._schedule(chain)}/{kind}/{bridge.hex()}"

    def units(self, chain: ChainId, kind: CallKind, bridge: bytes = b"") -> int:
        """Return the gas of one call. `bridge` is a transfer's contract on its origin."""
        used = self._highest(chain, self.label(chain, kind, bridge, b""))
        return used or kind.assumed(self._amsterdam.get(chain, False))

    def with_approval(self, chain: ChainId, kind: CallKind, bridge: bytes = b"") -> int:
        """Return the gas of a token approval and the call that spends it."""
        return self.units(chain, CallKind.APPROVAL) + self.units(chain, kind, bridge)

    def limit(self, chain: ChainId, *kinds: CallKind) -> int:
        """Return the gas limit of some calls. The sender must hold its price, not only the cost."""
        amsterdam = self._amsterdam.get(chain, False)
        used = (
            self._highest(chain, self.label(chain, kind, b"", b"")) or kind.measured(amsterdam)
            for kind in kinds
        )
        return ppm_ceil(sum(used), MARGIN_PPM)

    def largest(self, chain: ChainId, kind: CallKind | None = None) -> int:
        """Return the highest recent gas of a kind over all bridges, and at least its default.

        Without a kind, return the highest of all kinds, and at least the default of a liquidation.
        Low-balance alerts divide the balance by the cost of this much gas.
        """
        prefix = self._schedule(chain) + ("/" if kind is None else f"/{kind}/")
        labels = [label for _, label in self._receipts() if label.startswith(prefix)]
        assumed = (kind or CallKind.LIQUIDATION).assumed(self._amsterdam.get(chain, False))
        return max([assumed, *(self._highest(chain, label) for label in labels)])

    def _highest(self, chain: ChainId, label: str) -> int:
        """Return the highest recent gas, so that one receipt raises it; 0 without receipts."""
        receipts, since = self._receipts().get((chain, label), ()), CLOCK.unix() - MAX_AGE_S
        return max((gas for at, gas in receipts if at >= since), default=0)

    def _schedule(self, chain: ChainId) -> str:
        return "amsterdam" if self._amsterdam.get(chain) else "osaka"
