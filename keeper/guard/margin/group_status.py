"""Define what one plan knows about the groups, and what it returns for each. No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from decimal import Decimal

from keeper.common.condition import Remedy, SeenSize
from keeper.guard.margin.groups import GroupSide, HedgeGroup
from keeper.guard.margin.rule import SHRUNK_PPM
from keeper.guard.port import AccountReading
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import Rescue
from keeper.venues.margin_account import ZERO, MarginHolding


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """A group after one plan.

    Args:
        group: with the record of its scale brought up to date.
        delta: the value of the unmatched size in µUSD; positive if it is long.
        open_since_s: since when the delta has been outside the band; None while it is inside.
        text: a clause about the open delta, or an empty string.
        cannot_reduce_reason: why a leg could not or might not follow, gets no profit or
            may be closed by its venue, or why closing has stopped; or an empty string.
        is_rebalancing: the guard is closing the delta, or is about to.
        matched_at_s: when it was last seen matched.
        empty_since_s: since when readings have shown nothing left of a group that is being closed.
        stall: why the larger side was unable to follow, and its scale then, until it has shrunk.
        closed: it was being closed, and nothing is left.
        unconfirmed: since when the scales differ from the record, and the lowest long and short
            scale since.
        is_warning: the open delta calls for no order, as after growth of one side.
        remedies: what the owner can do about the open delta.
        at_risk: the µUSD by which the owner's net size differs from the declared one, and at least
            the band. Moved holdings and withdrawn coins still count as the owner's.
        withdrawn: the size of those coins.
        seen: the difference without them, if coins may have been withdrawn.
        legs_match: while that is so, the legs alone have their declared ratio.
        matched_delta: the delta between the sides if they match, and `text` only reports that a
            reduction has changed the declared net size.
    """

    group: HedgeGroup
    delta: int = 0
    open_since_s: int | None = None
    text: str = ""
    cannot_reduce_reason: str = ""
    is_rebalancing: bool = False
    matched_at_s: int = 0
    empty_since_s: int | None = None
    stall: tuple[str, Decimal] | None = None
    closed: bool = False
    unconfirmed: tuple[int, Decimal, Decimal] | None = None
    is_warning: bool = False
    remedies: tuple[Remedy, ...] = ()
    at_risk: int = 0
    withdrawn: Decimal = ZERO
    seen: SeenSize | None = None
    legs_match: bool = False
    matched_delta: int | None = None

    def until(self, now_s: int) -> GroupStatus:
        """Return the status without waits that begin in the future, as after a clock jump."""
        return replace(
            self,
            open_since_s=self.open_since_s and min(self.open_since_s, now_s),
            empty_since_s=self.empty_since_s and min(self.empty_since_s, now_s),
            unconfirmed=seen if (seen := self.unconfirmed) and seen[0] <= now_s else None,
        )

    def stall_of(self, side: GroupSide) -> tuple[str, Decimal] | None:
        """Return `stall`, unless a side is below the scale at which the larger one stalled."""
        return self.stall if self.stall and micro(self.stall[1] - side.scale) < SHRUNK_PPM else None


@dataclass(frozen=True, slots=True)
class CostLimit:
    """The µUSD of fees and slippage that the orders of a closing may cost from a unix time on."""

    amount: int
    since_s: int


@dataclass(frozen=True, slots=True)
class HedgeInputs:
    """The groups' inputs besides those of the planner.

    Args:
        now_s: unix seconds.
        readings: by account key, with the reductions and withdrawals that its venue offers.
        fresh: the accounts whose reading is current.
        rescues: all recorded ones.
        previous: by group id, its status after the last plan.
        read_at_s: by account key, when its reading arrived; now by default.
        slices: by the id of a group that is being closed, the µUSD of one slice.
        cost_limits: by the id of such a group. A closing that an old release began has none.
        holders: by account key, a name that an owner's accounts at one venue share.
        wallets: by its name, the coins in each wallet of an owner.
        unread: the names of the guarded accounts and the wallets that have no current reading.
        recent: the ids of rescues that began within `RECENT_S`, whatever their stored time says.
    """

    now_s: int
    readings: Mapping[bytes, AccountReading]
    fresh: Collection[bytes]
    rescues: Collection[Rescue] = ()
    previous: Mapping[bytes, GroupStatus] = field(default_factory=dict)
    read_at_s: Mapping[bytes, int] = field(default_factory=dict)
    slices: Mapping[bytes, int] = field(default_factory=dict)
    cost_limits: Mapping[bytes, CostLimit] = field(default_factory=dict)
    holders: Mapping[bytes, str] = field(default_factory=dict)
    wallets: Mapping[str, tuple[MarginHolding, ...]] = field(default_factory=dict)
    unread: Collection[str] = ()
    recent: Collection[bytes] = ()
