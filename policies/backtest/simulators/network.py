"""The backtest of a liquidation policy on a network, where every bidder has a limited bond.

    tick ─▶ final awards free their locks ─▶ view ─▶ bids ─▶ rounds ─▶ lock ─▶ execution

Policies see each task as it was `ROUND_MS` before the tick, which is when they would have bid.
In each round, a keeper bids only what its free bond covers if all its bids win, as a node does.
Bids that do not fit enter the tick's next round. An award scales the bids to the task at the tick
(records/bid_steps.py), and fixes the size and the price. The position closes `EXECUTION_MS` later.
Between two ticks, the prices lie on a line.
"""

from collections import Counter, deque
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from keeper.common.units import PPM
from policies import api
from policies.api import MarketView, Task
from policies.backtest.bonds import AuctionedBid, SimulatedBond, covered_bid, lock_of
from policies.backtest.network_terms import EXECUTION_MS, MAX_BIDS, ROUND_MS
from policies.backtest.rewards import NetworkRewards
from policies.backtest.rival_policies import RunningRival
from policies.backtest.score import MAX_EXTRA_POINTS, Score
from policies.backtest.simulators.network_market import NetworkMarket
from policies.backtest.trial import (
    LiquidationSimulator,
    PendingAward,
    Settings,
    SimulatedBid,
    address_of,
)
from policies.records.bid_steps import BidSteps, SentBid, sent_bid

_OWN = address_of(0)


class _TaskBids(msgspec.Struct, frozen=True):
    """A task as its bidders saw it, with the µUSD that it would close."""

    seen: Task
    value: int
    bids: list[tuple[SimulatedBid, SentBid]]


class NetworkSimulator(LiquidationSimulator):
    """One policy and its rivals in the auctions of a network."""

    def __init__(
        self, name: str, start: MarketView, settings: Settings, against: Sequence[RunningRival] = ()
    ) -> None:
        rival_bond = settings.rival_bond or settings.bond
        self._lock_ms = settings.finality_s * 1000
        self._market = NetworkMarket(
            start, settings.costs(), largest_bond=max(settings.bond, rival_bond)
        )
        super().__init__(name, start, settings, against, self._market)
        rivals = {address_of(at): f"rival {at} {one.name}" for at, one in enumerate(against, 1)}
        rivals |= {address_of(rival.name): f"rival {rival.name}" for rival in settings.rivals}
        self._names = rivals | {_OWN: "own"}
        self._bonds = {rival: SimulatedBond(rival, rival_bond) for rival in rivals}
        self._bonds[_OWN] = SimulatedBond(_OWN, settings.bond)
        self._payouts = NetworkRewards()
        self._unmined = deque[tuple[int, PendingAward]]()
        """Awards with the time of their execution; at most one for each account."""
        self._tasks: dict[bytes, Task] = {}
        """The open tasks at the tick's prices."""
        self._tick_ms = 0
        self._unawarded = 0
        """The tasks that the last tick has left open."""
        self._waited_ms = 0
        self.own_bids: list[AuctionedBid] = []
        """The tested policy's bid in each auction in which it counted."""
        self.score.capital = settings.bond

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Execute due awards, free ended locks, and return the policy's view at the new prices."""
        self._tick_ms = at_ms - self._market.now_ms
        self._waited_ms += self._unawarded * self._tick_ms
        self._mine_until(at_ms, prices)
        for bond in self._bonds.values():
            bond.release(at_ms)
        view = super().view(at_ms, prices)
        self._tasks = {task.task: task for task in view.tasks}
        if view.tasks:  # many can wait for a bond, and only those that can be won are sized twice
            free = max(bond.free for bond in self._bonds.values())
            view = replace(view, tasks=self._market.as_bid_on(view.tasks, free))
        return self._shown_to(0, view)

    def _shown_to(self, bidder: int, view: MarketView) -> MarketView:
        bonds = {keeper: bond.shown() for keeper, bond in self._bonds.items()}
        own = bonds.pop(address_of(bidder))
        rivals = sorted(bonds.values(), key=lambda bond: -bond.free)
        return replace(
            super()._shown_to(bidder, view),
            bond_free=own.free,
            bond=own,
            rival_bonds=tuple(rivals[: api.MAX_RIVAL_BONDS]),
            lock_ms=self._lock_ms,
        )

    def free_bonds(self) -> dict[str, int]:
        """Return each bidder's free bond by its name."""
        return {self._names[keeper]: bond.free for keeper, bond in self._bonds.items()}

    def apply_decisions(self, view: MarketView, decisions: tuple[api.Decision, ...]) -> None:
        """Run the rounds of one tick."""
        desired = self._bids_on(view, decisions)
        self._unawarded = len(desired)
        if not desired:
            return
        tasks = sorted(view.tasks, key=lambda task: -self._max_profit[task.task])
        waiting = [
            self._with_bids(task, desired[task.task]) for task in tasks if desired[task.task]
        ]
        for _ in range(max(1, self._tick_ms // ROUND_MS)):
            awarded = {one.seen.task for one in self._funded(waiting) if self._conclude(one)}
            if not awarded:
                break
            self._unawarded -= len(awarded)
            waiting = [one for one in waiting if one.seen.task not in awarded]

    def _with_bids(self, seen: Task, bids: Sequence[SimulatedBid]) -> _TaskBids:
        seen_bonus = max(seen.reserve, self._market.bonus_of(seen))
        sent = []
        for bid in bids:
            if bid.act is None:  # a simulated rival bids a share of the present profit
                sent.append((bid, sent_bid(bid.price, self._bonus(seen), is_fixed=False)))
            else:
                sent.append((bid, sent_bid(bid.price, seen_bonus, is_fixed=bool(bid.act.fixed))))
        return _TaskBids(seen, self._value(seen), sent)

    def _funded(self, tasks: Sequence[_TaskBids]) -> list[_TaskBids]:
        """Return the tasks with the bids of one round. The first get a keeper's bond first."""
        free = {keeper: bond.free for keeper, bond in self._bonds.items()}
        counts = Counter[bytes]()
        funded = []
        for task in tasks:
            bids = []
            for bid, sent in task.bids:
                keeper = bid.address
                if counts[keeper] == MAX_BIDS:
                    continue
                price = covered_bid(sent.price, task.value, free[keeper])
                if price is not None and price >= task.seen.reserve:
                    free[keeper] -= lock_of(task.value, price)
                    counts[keeper] += 1
                    bids.append((bid, replace(sent, price=price)))
            if bids:
                funded.append(replace(task, bids=bids))
        return funded

    def _conclude(self, funded: _TaskBids) -> bool:
        """Scale a task's bids to its present bonus, and return whether one of them has won it."""
        task = self._tasks[funded.seen.task]
        bonus, value, bids = self._bonus(task), self._value(task), []
        for bid, sent in funded.bids:
            price = covered_bid(sent.scaled_to(bonus), value, self._bonds[bid.address].free)
            if price is not None and price >= task.reserve:
                act = bid.act and replace(bid.act, profit=bid.act.profit + bonus - sent.seen_bonus)
                bids.append(replace(bid, price=price, act=act))
        if not bids:
            return False
        award = self._award(task, bids)
        if bids[0].address == _OWN:
            steps = BidSteps(funded.bids[0][1], bonus, bids[0].price)
            self.own_bids.append(
                AuctionedBid(
                    at_ms=self._market.now_ms,
                    asked=steps.sent.asked,
                    scaled=steps.with_ample_bond,
                    counted=steps.counted,
                    best_rival=max((bid.price for bid in bids[1:]), default=0),
                    price=award.price,
                    won=award.winner.address == _OWN,
                )
            )
        return True

    def _value(self, task: Task) -> int:
        return self._market.value_of(task.market, task.max_size)

    def _award(self, task: Task, bids: list[SimulatedBid]) -> PendingAward:
        """Lock the winner's bond, or take the lock of a winner that will miss its turn."""
        award = self._awarded(task, bids)
        winner = award.winner.address
        lock = lock_of(self._value(task), award.price)
        mined_ms = self._market.now_ms + EXECUTION_MS
        final_ms = mined_ms + self._lock_ms
        if award.executes:
            self._bonds[winner].lock(lock, until_ms=final_ms)
            self.score.bond = max(self.score.bond, self._bonds[_OWN].locked)
        else:
            self._settle(replace(award, task=replace(task, lock=lock)))
            self._bonds[winner].charge(lock)
            self._payouts.on_missed(winner, self._bonus(task))
        if award.executes or len(bids) > 1:
            self._market.on_awarded(task, final_ms)
            self._unmined.append((mined_ms, award))
        return award

    def _mine_until(self, until_ms: int, prices: tuple[tuple[bytes, int], ...] = ()) -> None:
        """Execute the awards that are due while the market moves to the next prices."""
        while self._unmined and self._unmined[0][0] <= until_ms:
            mined_ms, award = self._unmined.popleft()
            self._market.move_towards(prices, until_ms, mined_ms)
            task = award.task
            bonus = self._market.bonus_of(task)
            self.score.bonuses += bonus
            if not award.executes:  # the next rank executes, and owes no price
                self._market.settle(task, award.size)
                continue
            price = min(award.price, bonus)
            self._settle(replace(award, price=price))
            gas = self._market.gas_cost(task)
            self._payouts.on_executed(award.winner.address, price, bonus, gas)
            self.score.collected += price

    def finish(self) -> Score:
        """Return the final score."""
        if self._unmined:
            self._mine_until(self._market.now_ms + EXECUTION_MS)
            self.sample()
        score = super().finish()
        score.bids = self.own_bids[:: 1 + len(self.own_bids) // MAX_EXTRA_POINTS]
        score.rewards = self._payouts.reward_of(_OWN)
        score.wait_ms = self._waited_ms // max(1, score.tasks)
        score.collected_ppm = score.collected * PPM // max(1, score.bonuses)
        score.conclude()
        return score
