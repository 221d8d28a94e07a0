"""The backtest of a liquidation policy on a network, where every bidder has a limited bond.

    tick ─▶ final awards free their locks ─▶ view ─▶ bids ─▶ rounds ─▶ lock ─▶ execution

In each round, a keeper bids only what its free bond covers if all its bids win, as a node does.
Bids that do not fit enter the tick's next round. An award fixes the size and the price. The
position closes `EXECUTION_MS` later, at a price on the line between the ticks around it.
"""

from collections import Counter, deque
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from keeper.common.units import PPM
from policies import api
from policies.api import MarketView, Task
from policies.backtest.bonds import SimulatedBond, covered_bid, lock_of
from policies.backtest.network_terms import EXECUTION_MS, MAX_BIDS, ROUND_MS
from policies.backtest.rewards import NetworkRewards
from policies.backtest.rival_policies import RunningRival
from policies.backtest.score import Score
from policies.backtest.simulators.network_market import NetworkMarket
from policies.backtest.trial import (
    LiquidationSimulator,
    PendingAward,
    Settings,
    SimulatedBid,
    address_of,
)

_OWN = address_of(0)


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
        rivals = [address_of(number + 1) for number in range(len(against))]
        rivals += (address_of(rival.name) for rival in settings.rivals)
        self._bonds = {rival: SimulatedBond(rival, rival_bond) for rival in rivals}
        self._bonds[_OWN] = SimulatedBond(_OWN, settings.bond)
        self._payouts = NetworkRewards()
        self._unmined = deque[tuple[int, PendingAward]]()
        """Awards with the time of their execution; at most one for each account."""
        self._tick_ms = 0
        self._unawarded = 0
        """The tasks that the last tick has left open."""
        self._waited_ms = 0
        self.score.capital = settings.bond

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Execute due awards, free ended locks, and return the policy's view at the new prices."""
        self._tick_ms = at_ms - self._market.now_ms
        self._waited_ms += self._unawarded * self._tick_ms
        self._mine_until(at_ms, prices)
        for bond in self._bonds.values():
            bond.release(at_ms)
        return self._shown_to(0, super().view(at_ms, prices))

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

    def apply_decisions(self, view: MarketView, decisions: tuple[api.Decision, ...]) -> None:
        """Run the rounds of one tick."""
        desired = self._bids_on(view, decisions)
        waiting = sorted(view.tasks, key=lambda task: -self._max_profit[task.task])
        for _ in range(max(1, self._tick_ms // ROUND_MS)):
            funded = self._funded_bids(waiting, desired)
            if not funded:
                break
            for task in waiting:
                if task.task in funded:
                    self._award(task, funded[task.task])
            waiting = [task for task in waiting if task.task not in funded]
        self._unawarded = len(waiting)

    def _funded_bids(
        self, tasks: Sequence[Task], desired: Mapping[bytes, list[SimulatedBid]]
    ) -> dict[bytes, list[SimulatedBid]]:
        """Return the bids of one round by task. The first tasks get a keeper's bond first."""
        free = {keeper: bond.free for keeper, bond in self._bonds.items()}
        counts = Counter[bytes]()
        funded: dict[bytes, list[SimulatedBid]] = {}
        for task in tasks:
            for bid in desired[task.task]:
                keeper = bid.address
                if counts[keeper] == MAX_BIDS:
                    continue
                wanted = min(bid.price, self._bonus(task))
                price = covered_bid(wanted, free[keeper])
                lock = self._lock(task, price)
                if lock <= free[keeper] and price >= task.reserve:
                    free[keeper] -= lock
                    counts[keeper] += 1
                    funded.setdefault(task.task, []).append(replace(bid, price=price))
        return funded

    def _lock(self, task: Task, price: int) -> int:
        return lock_of(self._market.value_of(task.market, task.max_size), price)

    def _award(self, task: Task, bids: list[SimulatedBid]) -> None:
        """Lock the winner's bond, or take the lock of a winner that will miss its turn."""
        award = self._awarded(task, bids)
        winner = award.winner.address
        lock = self._lock(task, award.price)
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
        score.rewards = self._payouts.reward_of(_OWN)
        score.wait_ms = self._waited_ms // max(1, score.tasks)
        score.collected_ppm = score.collected * PPM // max(1, score.bonuses)
        score.conclude()
        return score
