"""Compare a policy with a keeper's live auctions: a shadow run, and checks of the backtest.

All play the record as a backtest does, and only count its auctions differently.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from policies.backtest.records.auction_replay import ReplayedAuction
from policies.backtest.records.executions import Executions
from policies.backtest.records.recorded import (
    length_of,
    missing_views,
    play,
    require_decisions,
    rerun_policy,
)
from policies.backtest.records.recorded_score import score_for
from policies.records.format import Entry, RecordError, entries_in
from policies.records.income import income_in
from policies.records.older_auctions import keeper_of
from policies.sandbox.process import PolicySpec
from policies.sandbox.session import open_session
from policies.views import DEFINITIONS


@dataclass(slots=True)
class Shadow:
    """How a policy would have done in a keeper's place. Amounts are in µUSD."""

    views: int = 0
    bids: int = 0
    """The tasks that it bid on."""
    awarded: int = 0
    would_win: int = 0
    would_lose: int = 0
    unseen: int = 0
    """The auctions that it did not bid on."""
    profit: int = 0
    undecided: int = 0
    """The auctions whose outcome an older record cannot tell."""
    lacks: tuple[str, ...] = ()
    """What the records of the auctions lack."""

    def count(self, replayed: ReplayedAuction) -> None:
        """Count one auction."""
        self.awarded += 1
        if replayed.auction.lacks not in ("", *self.lacks):
            self.lacks += (replayed.auction.lacks,)
        if replayed.act is None:
            self.unseen += 1
        elif not replayed.is_certain:
            self.undecided += 1
        elif replayed.won and replayed.outcome is not None:
            self.would_win += 1
            self.profit += replayed.act.profit - replayed.outcome.price
        else:
            self.would_lose += 1


async def shadow(spec: PolicySpec, entries: Iterable[Entry], keeper: bytes) -> Shadow:
    """Return how a policy would have done in the auctions among a keeper's entries.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
        RecordError: the keeper records no views for this kind of policy.
    """
    result = Shadow()
    async with open_session(spec) as session:
        accounting = score_for(spec.name, keeper, DEFINITIONS[session.ready.kind].label)
        accounting.on_replayed = result.count
        await play(session, entries, accounting)
    if not accounting.score.ticks and result.awarded and (lack := missing_views(accounting.desk)):
        raise RecordError(f"the record {lack}")
    result.views, result.bids = accounting.score.ticks, len(accounting.bid_on)
    return result


async def count_mismatches(spec: PolicySpec, record: Path) -> tuple[int, int]:
    """Return (auctions compared, mismatches) of a keeper's policy, backtested on its own record.

    An auction is compared if it holds a bid of the policy. It is a mismatch if the backtest gives
    other ranks or another price. Auctions recorded up to 0.3.0 are not compared.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
        RecordError: the record is damaged, or holds no decisions.
    """
    require_decisions(record)
    keeper, matches = keeper_of(record), list[bool]()

    def compare(replayed: ReplayedAuction) -> None:
        auction, outcome = replayed.auction, replayed.outcome
        if auction.id and auction.bid_of(keeper) and not replayed.by_fallback:
            live = auction.ranks, auction.price
            matches.append(outcome is not None and (outcome.ranks, outcome.price) == live)

    async with open_session(spec) as session:
        accounting = score_for(spec.name, keeper, DEFINITIONS[session.ready.kind].label)
        accounting.on_replayed = compare
        await play(session, entries_in(record), accounting)
    return len(matches), matches.count(False)


async def profit_ratio(spec: PolicySpec, record: Path, desk: str) -> float | None:
    """Return a backtest's net profit relative to the keeper's by its ledger; None if that is 0.

    Both are after prices and gas, and without rewards and penalties.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
        RecordError: the record is damaged.
    """
    earned = Executions(income_in(entries_in(record)), keeper_of(record), desk).own_net
    if not earned:
        return None
    views, _ = length_of(record, desk)
    return (await rerun_policy(spec, record, views, desk)).net / earned
