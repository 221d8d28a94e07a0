"""Estimate simulated rivals from the other keepers' bids in a record's liquidation auctions."""

from fractions import Fraction
from math import sqrt
from pathlib import Path

from keeper.common.units import PPM
from policies.backtest.records.recorded_score import max_profit_of
from policies.backtest.rivals import MAX_RIVALS, Rival
from policies.lib.view_index import ViewIndex
from policies.records.auction import AuctionRecord
from policies.records.format import Viewed
from policies.records.older_auctions import entries_with_auctions, keeper_of


def fit(path: Path) -> tuple[tuple[Rival, ...], tuple[str, ...]]:
    """Return the other keepers as rivals, and what the records of the auctions lack.

    Raises:
        RecordError: the record is damaged.
        ValueError: it has no bids from other keepers.
    """
    keeper, auctions, lacks = keeper_of(path), 0, set[str]()
    shown: dict[bytes, dict[int, int]] = {}
    """The profit of each task in the views since its last auction."""
    gas_costs: dict[bytes, int] = {}
    bids: dict[str, list[tuple[int, int, int]]] = {}
    for entry in entries_with_auctions(path):
        if isinstance(entry, Viewed) and not entry.desk:
            view, index = entry.view, ViewIndex(entry.view)
            accounts = {account.account: account for account in view.accounts}
            for task in view.tasks:
                profit = max_profit_of(view, accounts.get(task.account), task)
                shown.setdefault(task.task, {})[view.view] = profit
                if (gas_cost := index.gas_cost(task.chain, task.gas_units)) is not None:
                    gas_costs[task.task] = gas_cost
        elif isinstance(entry, AuctionRecord) and not entry.desk:
            profits = {view: gain for view, gain in shown.pop(entry.task, {}).items() if gain}
            if not profits:
                continue
            auctions += 1
            lacks.add(entry.lacks)
            awarded_profit = max(1, entry.max_bid - gas_costs.pop(entry.task, 0))
            first_round = min(entry.rounds or profits)
            for bid in entry.bids:
                if bid.counted and bid.bidder != keeper:
                    # The task's size changes with the price, and a bid of a fixed amount does not.
                    nearest = min((abs(view - bid.round), view) for view in profits)[1]
                    profit = awarded_profit if entry.bids_are_shares else profits[nearest]
                    share = min(PPM, bid.price * PPM // profit)
                    wait = max(0, bid.round - first_round)
                    weight = profit if entry.bids_are_shares else 1
                    bids.setdefault(bid.bidder.hex()[:12], []).append((share, wait, weight))
    lacking = tuple(sorted(lacks - {""}))
    if not bids:
        problem = f"{path}: holds no bid of another keeper in its {auctions} auctions"
        raise ValueError("; ".join((problem, *lacking)))
    rivals = (_rival(name, rows, auctions) for name, rows in sorted(bids.items())[:MAX_RIVALS])
    return tuple(rivals), lacking


def _rival(name: str, bids: list[tuple[int, int, int]], auctions: int) -> Rival:
    """Return the rival with these bids, each a share of the profit, a wait in views and a weight.

    Fixed costs lower the shares of small tasks, so a bid weighs its awarded profit if known.
    """
    total = sum(weight for _, _, weight in bids)
    mean = Fraction(sum(share * weight for share, _, weight in bids), total)
    variance = sum((share - mean) ** 2 * weight for share, _, weight in bids) / total
    return Rival(
        name,
        share_ppm=int(mean),
        spread_ppm=min(PPM, round(sqrt(3 * variance))),  # uniform: half-width = σ·√3
        delay=max(wait for _, wait, _ in bids),
        missed_ppm=max(0, PPM - len(bids) * PPM // auctions),
    )
