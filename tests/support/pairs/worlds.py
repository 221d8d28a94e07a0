"""The conditions under which the checker combines actions. A and B are the two venues."""

from dataclasses import dataclass
from enum import Enum, auto

STEP_S = 320
"""The time between two views."""
COLLATERAL_USD = 10_000
EVENT_VIEW = 4
"""The view of a world's event. Cases begin in the views 0 to 7, so before and after it."""

TRADES = ("credit A", "credit B", "open A", "open B", "lose A", "lose B", "flow A")
WITHOUT_WITHDRAWALS = (*TRADES, "lend A", "lend B", "exit")
USUAL = (*WITHOUT_WITHDRAWALS, "withdraw USDC")
MIXED = (*USUAL, "withdraw WETH")
ONE_OF_EACH = ("credit A", "lose B", "flow A", "lend A", "withdraw USDC", "exit")
"""One action for each way to spend or bind collateral."""
RARE = ("deposit", "redeem A", "stop A", "cancel withdrawal", "cancel exit")


class Start(Enum):
    """What each account has before its first action, besides its collateral."""

    NOTHING = auto()
    ADVANCE = auto()  # its deposit is confirmed, but not final
    READY_EXIT = auto()
    POOL_SHARES = auto()
    ORDERS = auto()  # it is a keeper, and bids for orders whose rebates its account pays


class Event(Enum):
    """What happens to all accounts in `EVENT_VIEW`."""

    HUB_REORG = auto()
    VENUE_REORG = auto()
    FORGED_DEPOSIT = auto()
    PRICE_FALL = auto()
    MIGRATION = auto()


@dataclass(frozen=True, kw_only=True)
class World:
    """One set of conditions.

    Args:
        actions: keys of `ACTIONS`.
        distances: the views between the starts of two actions. With finality in three views, 0 to
            7 let the second meet each stage of the first, from its request to its final effect.
        weth_usd, coins_usd: the parts of the collateral that are not USDC.
        position_usd: each account's first position at venue A; negative for a short.
        rise: the factor by which the price has changed since that was opened.
        has_retired_feed: whether the feed of venue A stopped before that change, three days ago.
        finality: the views until a block is final, on the hub and at the venues B and A.
        delay: the views for which relayers hold back each decision.
        outage: the first views, whose decisions are never delivered.
        netting: the views from one netting to the next.
        has_allowance: whether a deposit backs credit before it is final.
        queues_payments: whether each payment exceeds the hourly limit, and waits in the vault.
        impossible: the actions that can never have their effect here.
    """

    actions: tuple[str, ...] = USUAL
    distances: range = range(8)
    start: Start = Start.NOTHING
    event: Event | None = None
    weth_usd: int = 0
    coins_usd: int = 0
    position_usd: int = 0
    rise: float = 1
    has_retired_feed: bool = False
    finality: tuple[int, int, int] = (3, 3, 3)
    delay: int = 0
    outage: int = 0
    netting: int = 1
    has_allowance: bool = False
    queues_payments: bool = False
    impossible: tuple[str, ...] = ()

    @property
    def usdc_usd(self) -> int:
        """The part of the collateral that is USDC."""
        return COLLATERAL_USD - self.weth_usd - self.coins_usd


WORLDS = {
    "usdc": World(),
    "weth": World(
        actions=(*WITHOUT_WITHDRAWALS, "withdraw WETH"),
        weth_usd=10_000,
        impossible=("lend A", "lend B"),
    ),
    "mixed": World(actions=MIXED, weth_usd=5_000),
    "late": World(delay=2),
    "mixed-late": World(actions=MIXED, weth_usd=5_000, delay=2),
    "fast-hub": World(finality=(1, 3, 3)),
    "fast-venue": World(finality=(3, 3, 1)),
    "advance": World(start=Start.ADVANCE, has_allowance=True),
    "exit": World(actions=(*USUAL, "cancel exit"), start=Start.READY_EXIT),
    "venue-exit": World(
        actions=("credit A", "stop A", "lend A", "withdraw during exit A"), netting=2
    ),
    "winner": World(position_usd=12_000, rise=1.25, impossible=("exit",)),
    "loser": World(position_usd=-12_000, rise=1.25, impossible=("exit",)),
    "retired": World(
        actions=(
            *("close A", "wind down A", "credit B", "lose B"),
            *("lend A", "lend B", "withdraw USDC", "exit"),
        ),
        position_usd=12_000,
        rise=1.1,
        has_retired_feed=True,
    ),
    "expiry": World(distances=range(8, 16)),
    "undelivered": World(outage=11, distances=range(10, 18)),
    "lender": World(actions=(*USUAL, *RARE), start=Start.POOL_SHARES, delay=1),
    "slow-netting": World(actions=ONE_OF_EACH, netting=2),
    "queue": World(
        actions=(*ONE_OF_EACH, "redeem A", "take back"),
        start=Start.POOL_SHARES,
        queues_payments=True,
    ),
    "rebates": World(actions=(*ONE_OF_EACH, "rebate"), start=Start.ORDERS),
    "bitcoin": World(actions=(*ONE_OF_EACH, "withdraw coins"), coins_usd=5_000),
    "hub-reorg": World(actions=(*ONE_OF_EACH, "deposit"), event=Event.HUB_REORG),
    "venue-reorg": World(actions=(*ONE_OF_EACH, "stop A"), event=Event.VENUE_REORG),
    "forgery": World(actions=ONE_OF_EACH, event=Event.FORGED_DEPOSIT),
    "liquidation": World(
        actions=(*ONE_OF_EACH, "stop A", "deposit"),
        position_usd=30_000,
        event=Event.PRICE_FALL,
        impossible=("exit",),
    ),
    "migration": World(actions=ONE_OF_EACH, event=Event.MIGRATION),
}
