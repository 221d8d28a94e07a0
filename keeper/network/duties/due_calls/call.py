"""Describe a due call, and how members handle each function."""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field, replace

from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.events import signed
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.types import Snapshot
from keeper.transactions.profiles import (
    ACTIVATION_PROFILE,
    TRADE_PROFILE,
    VAULT_UPKEEP_PROFILE,
    TransactionProfile,
)


@dataclass(frozen=True, slots=True)
class DueFunction:
    """The handling of one contract function.

    Args:
        contract: the name of its contract.
        purpose: the transaction's description for the operator.
        profile: the transaction's lifetime and fee cap.
        every_s: the time before the first simulation and between two; 0 for every new block.
        concurrent: a member's calls in flight on one chain, so that others are not starved.
        doublings: how often the pause after an attempt doubles. Six give about 15 minutes.
        waits: the revert reasons which mean that a call is done or not due yet. Any other revert
            is a failure. Without them, every revert means that.
    """

    contract: str
    purpose: str
    profile: TransactionProfile = VAULT_UPKEEP_PROFILE
    every_s: float = 0
    concurrent: int = 16
    doublings: int = 6
    waits: tuple[str, ...] = ()

    def is_failure(self, revert: str) -> bool:
        """Return whether a revert keeps a call from an effect that is due."""
        return bool(self.waits) and not any(wait in revert for wait in self.waits)


MAX_SENT_FIRINGS, MAX_SENT_FILLS = 64, 256
"""A member's calls that wait for the executor or for a block, on one chain.

Flood: each account with $100 can cause them. The most valuable call takes the next free place, and
one of four times their value needs none.
"""
NO_PRICE_YET = "perps: price not yet available"
_FILL_WAITS = (
    "perps: no pending order",
    NO_PRICE_YET,
    "perps: no order waits",
    "perps: the price is yet to come",
)
_TRIGGER_WAITS = "perps: not due", "perps: no trigger", "perps: no position"
TRIGGER_DELAYS = {
    "perps: not due": "the feed has jumped to the trigger, and no second round confirms that",
    NO_PRICE_YET: "a trigger's order waits for the next round of the feed",
}
"""The waits that become overdue for a trigger, whose owner bears the market meanwhile."""
_PAYOUT_WAITS = (
    "escrow: nothing locked",
    "escrow: not settled",
    "escrow: deposit forfeited",
    "escrow: deposit not forfeited",
    "escrow: paid already",
    "escrow: deposit is lost",
    "escrow: not late",
)
_QUEUE_WAITS = "vault: nothing queued", "vault: delay not over", "vault: still waiting"
"""The texts of contract versions 1 and 2 come last in these lists."""

KINDS: Mapping[str, DueFunction] = {
    "trigger": DueFunction(
        "Perps",
        "fire a trigger of",
        TRADE_PROFILE,
        concurrent=MAX_SENT_FIRINGS,
        doublings=0,
        waits=_TRIGGER_WAITS,
    ),
    "fill": DueFunction(
        "Perps",
        "fill the orders of",
        TRADE_PROFILE,
        concurrent=MAX_SENT_FILLS,
        doublings=0,
        waits=_FILL_WAITS,
    ),
    "pay": DueFunction("Escrow", "pay a leg of the flow", doublings=2, waits=_PAYOUT_WAITS),
    "compensate": DueFunction("Escrow", "share a forfeited deposit", waits=_PAYOUT_WAITS),
    "activate": DueFunction(
        "Committee",
        "activate the next committee",
        ACTIVATION_PROFILE,
        doublings=0,
        waits=("committee: nothing pending", "committee: timelocked"),
    ),
    "finish": DueFunction(
        "Vault",
        "finish the queued payment",
        waits=_QUEUE_WAITS,
    ),
    "move": DueFunction(
        "Vault", "move to the next vault a balance of", waits=("vault: nothing to move",)
    ),
    "distribute": DueFunction("Perps", "split the collected auction prices"),
    "settle": DueFunction("Perps", "record a market's funding", every_s=3_600),
    "wind_down": DueFunction(
        "Perps", "close at a retired feed a position of", concurrent=32, doublings=2
    ),
    "sweep": DueFunction("Bonds", "sweep the slashed bonds", every_s=3_600),
}
"""By function, the most urgent first."""
UNPAID_FILLS = replace(KINDS["fill"], concurrent=1, doublings=6)
"""With one call in flight, the whole rest of the budget can be its cap."""


@dataclass(frozen=True, slots=True)
class GasCap:
    """The most that one transaction of a venue's due call may cost.

    Args:
        uusd: the cap.
        gas: the gas that the transaction usually takes.
        times: the calls in it.
        is_for_trigger: it fires or fills a trigger.
        is_unpaid: none of its orders pays the fill fee.
    """

    uusd: int
    gas: int
    times: int = 1
    is_for_trigger: bool = False
    is_unpaid: bool = False


@dataclass(frozen=True, slots=True)
class Check:
    """A call is not worth its gas while a result is in `idle`.

    That is the result of the view `data` of the same contract, or else the call's own.
    """

    idle: range
    data: bytes = b""

    def passes(self, output: bytes) -> bool:
        """Return whether this result makes the call due."""
        return signed(output, 0) not in self.idle


@dataclass(frozen=True, slots=True)
class DueCall:
    """A call that is due if it succeeds at the chain's head, and passes its check there.

    Args:
        chain, to, function, arguments: the call; `function` is a key of `KINDS`.
        occasion: tells calls with the same data apart. Each occasion has its own turns.
        first: this number modulo the committee's size is the member that goes first.
        check: a further condition.
        times: how often it is repeated in one transaction.
        delay_s: the wait before the first member's turn.
        turn_s: added to each turn, if the other members cannot see at once that it was sent.
        urgent: it is simulated in every block, however long it has reverted.
        value_uusd: that of the triggers which it fires or fills.
        stake_uusd: that of all orders which it fills; 0 if unknown.
        news: a number that changes when it may have become due, as when an order gets its price.
        cap: replaces the fee cap of its function's profile.
        is_duty: it is overdue work if it waits.
    """

    chain: ChainId
    to: bytes
    function: str
    arguments: tuple[Hashable, ...] = ()
    occasion: int = 0
    first: int = field(default=0, compare=False)
    check: Check | None = field(default=None, compare=False)
    times: int = field(default=1, compare=False)
    delay_s: float = field(default=0, compare=False)
    turn_s: float = field(default=0, compare=False)
    urgent: bool = field(default=False, compare=False)
    value_uusd: int = field(default=0, compare=False)
    stake_uusd: int = field(default=0, compare=False)
    news: int = field(default=0, compare=False)
    cap: GasCap | None = field(default=None, compare=False)
    is_duty: bool = field(default=True, compare=False)

    @property
    def data(self) -> bytes:
        """The call data."""
        return encode_call(KINDS[self.function].contract, self.function, *self.arguments)

    @property
    def worth_uusd(self) -> int:
        """The value of the triggers or orders for which it is sent; 0 for other calls."""
        return max(self.value_uusd, self.stake_uusd)

    @property
    def subject(self) -> bytes:
        """The account, flow or payment that the call concerns, if there is one."""
        return next((one for one in self.arguments[:1] if isinstance(one, bytes) and any(one)), b"")

    @property
    def description(self) -> str:
        """The purpose, with the subject."""
        purpose = KINDS[self.function].purpose
        return f"{purpose} 0x{self.subject.hex()[:16]}" if self.subject else purpose


def first_for(subject: bytes) -> int:
    """Return a `first` that spreads accounts, flows or payments evenly over the members."""
    return int.from_bytes(subject[:4])


def worth_gas_uusd(parameters: Parameters, chain: ChainId) -> int:
    """Return the least value for which members send a call: about 20 times its gas."""
    own = parameters.margin.chain_of.get(chain)
    return max(1, parameters.clearing.transfer_minimum, own.transfer_minimum if own else 0)


def token_value_uusd(snapshot: Snapshot, spec: ChainSpec, token: bytes, amount: int) -> int:
    """Return the value of tokens, rounded down; 0 if they are unlisted or have no price."""
    listed = next((listed for listed in spec.tokens if listed.address == token), None)
    price = None if listed is None else snapshot.state.prices.get(listed.asset)
    if listed is None or price is None:
        return 0
    return int(amount * price.price_e8 // 10 ** (listed.decimals + 2))
