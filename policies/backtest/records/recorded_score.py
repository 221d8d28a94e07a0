"""Book what a policy would have earned on a node's record, for liquidations, orders or duties.

A won liquidation or order earns what its execution paid according to the record's ledger, less the
replayed price and gas. An award that nobody executed earns nothing. Without a ledger, as in records
up to 0.4.0 and for duties, a win earns the profit that the policy predicted. A third-party venue
has no auctions, so the first `Act` on a task wins it for free.
"""

from collections import Counter
from collections.abc import Callable, Sequence

from keeper.common.units import PPM, symbol_text
from policies.api import DEBT, Account, Act, Decision, Duty, MarketView, Order, Price, Task
from policies.backtest.acts import executable_acts, kind_of
from policies.backtest.records.auction_replay import AuctionReplay, ReplayedAuction
from policies.backtest.records.executions import Executions, PaidWork
from policies.backtest.rewards import RewardPool
from policies.backtest.score import AwardResult, Score
from policies.lib import sizing
from policies.lib.duties import rebate_of
from policies.lib.view_index import ViewIndex, bonuses_of
from policies.records.auction import AuctionRecord
from policies.records.format import DUTIES, ORDERS, ReceiptEntry
from policies.records.income import IncomeEntry


def max_profit_of(view: MarketView, account: Account | None, task: Task) -> int:
    """Return the maximum profit of one execution of a task before the bid, in µUSD."""
    index = ViewIndex(view)
    # `task.terms` give the liquidation bonus of each collateral asset or perpetual market.
    price, gas = index.prices.get(task.market), index.gas_cost(task.chain, task.gas_units)
    if price is None or gas is None or not task.terms:
        return 0
    size = int(task.max_size)
    if account is not None:
        sizes = [
            abs(leg.size)
            for leg in index.legs_at(account, task)
            if leg.market == task.market and leg.kind >= DEBT  # a debt or a perp
        ]
        size = min(size, max(sizes, default=0) * task.close_ppm // PPM)  # the close factor
    value = sizing.value_floor(size, price.price, price.decimals)
    return max(0, value * max(term.bonus_ppm for term in task.terms) // PPM - gas)


class RecordedScore:
    """The accounting of one policy on one desk. This class books liquidations.

    Invariants: an auction is won or lost once; nothing is booked for a task that was never shown.
    """

    def __init__(
        self, policy: str, keeper: bytes, desk: str, ledger: Sequence[IncomeEntry] = ()
    ) -> None:
        self.score, self.desk = Score(policy, of_duties=desk == DUTIES), desk
        self.replay = AuctionReplay(keeper)
        self.on_replayed: Callable[[ReplayedAuction], None] = lambda _: None
        """Called for every auction of the desk."""
        self.bid_on: set[bytes] = set()
        self._lacks, self._uncertain = Counter[str](), Counter[bool]()
        self._rewards = RewardPool()
        self._now_ms = self._first_price = self._equity = 0
        self._prices: dict[bytes, Price] = {}
        self._tasks: dict[bytes, Task] = {}
        self._max_profits: dict[bytes, int] = {}
        self._earned: dict[bytes, int] = {}
        self._live = Counter[str]()
        self._executions, self._uses_ledger = Executions(ledger, keeper, desk), False
        self._has_ledger = bool(ledger) and desk != DUTIES
        self._view = MarketView(0, 0, 0)

    def on_view(self, view: MarketView, decisions: tuple[Decision, ...]) -> None:
        """Take a view and the policy's decisions on it."""
        self.score.ticks += 1
        self._view = view if view.gas else self._view
        self._now_ms, self._first_price = view.now_ms, view.prices[0].price if view.prices else 0
        self._prices = {price.market: price for price in view.prices}
        acts = self._acts(view, decisions)
        self.bid_on.update(task for task, act in acts.items() if act is not None)
        self.replay.on_acts(view.view, acts, bonuses_of(view))

    def on_auction(self, auction: AuctionRecord) -> None:
        """Book an auction as if the policy had bid in the keeper's place."""
        task = self._tasks.get(auction.task)
        replayed = self.replay.decide(auction, 0 if task is None else task.reserve)
        self.on_replayed(replayed)
        if not self._was_offered(auction.task):
            return
        if auction.lacks:
            self._lacks[auction.lacks] += 1
        if not replayed.is_certain:
            self._uncertain[replayed.won] += 1
        outcome, uses_ledger = replayed.outcome, bool(auction.mode) and self._has_ledger
        execution = self._executions.of(auction.task if self.desk else auction.id)
        if not self.desk and (execution or not uses_ledger):
            winner, price = auction.winner, auction.price
            if outcome is not None:
                winner, price = outcome.ranks[0], outcome.price
            if replayed.won or winner != self.replay.keeper:
                self._rewards.on_executed(winner, price, auction.rules.reward_ppm)
        if uses_ledger:
            self._uses_ledger = True
            self._book_execution(replayed, execution)
        elif replayed.won and replayed.act is not None and outcome is not None:
            self._win(replayed.act, outcome.price)
        else:
            self.score.lost += 1
        self._end(auction.task)

    def _book_execution(self, replayed: ReplayedAuction, execution: PaidWork | None) -> None:
        """Book an award by its real end. Whoever missed a turn misses it in the backtest too."""
        act, outcome, winner = replayed.act, replayed.outcome, replayed.auction.winner
        if act is None or outcome is None:
            self.score.lost += 1
        elif not replayed.won:
            if execution and execution.is_own and outcome.ranks[0] == winner:  # at a later rank
                self._win(act, execution.price, execution)
            else:
                self.score.lost += 1
        elif execution is None:
            self.score.void += 1
        elif winner == self.replay.keeper and not execution.is_own:
            self.score.no_shows += 1
        else:
            self._win(act, min(outcome.price, execution.income), execution)

    def on_receipt(self, receipt: ReceiptEntry) -> None:
        """Take what the keeper's own execution of a liquidation earned."""
        count = bool(receipt.predicted or receipt.realised)  # only a task's last receipt has them
        self._live.update(predicted=receipt.predicted, realised=receipt.realised, count=count)

    def sample(self) -> None:
        """Add a point to the score's time series, in the order of `score.CURVES`."""
        score = self.score
        now = (self._now_ms, self._first_price, score.net, score.bad_debt, self._regret())
        for curve, value in zip(score.curves.values(), (*now, self._equity), strict=True):
            curve.append(value)

    def finish(self) -> Score:
        """Return the final score."""
        score = self.score
        score.regret, score.rewards = self._regret(), self._rewards.reward_of(self.replay.keeper)
        score.caveats = [f"In {count:,} auctions, {lack}." for lack, count in self._lacks.items()]
        score.caveats += (
            f"The record cannot tell whether {score.policy} would have won {count:,} auctions."
            f" They count as {'won, being ties' if won else 'lost'}."
            for won, count in self._uncertain.items()
        )
        if self._uses_ledger:
            score.caveats.append(self._ledger_caveat())
        elif predicted := self._live["predicted"]:
            score.caveats.append(
                "On a record, a win counts the profit that the policy predicted. The keeper's own"
                f" executions ({self._live['count']:,}, at any rank of an award) were"
                f" predicted to earn {predicted / PPM:,.2f} USD, and earned"
                f" {self._live['realised'] / PPM:,.2f}."
            )
        score.conclude()
        return score

    def _ledger_caveat(self) -> str:
        live = self._executions
        omitted = "penalties and the cost of bridging payments back" if self.desk else "penalties"
        return (
            f"A win counts what its execution paid, less the price and gas, without {omitted}. In"
            f" the whole record, the keeper's own executions ({live.own_count:,}) earned"
            f" {live.own_net / PPM:,.2f} USD, and its rewards and penalties came to"
            f" {live.own_other / PPM:,.2f}. Gas refunds belong to no policy."
        )

    def _acts(self, view: MarketView, decisions: tuple[Decision, ...]) -> dict[bytes, Act | None]:
        """Return the act that a node would try, or None, for each task that a view offers."""
        score, accounts = self.score, {account.account: account for account in view.accounts}
        for task in view.tasks:
            score.tasks += task.task not in self._tasks
            self._tasks[task.task] = task
            max_profit = max_profit_of(view, accounts.get(task.account), task) - task.reserve
            self._max_profits[task.task] = max(self._max_profits.get(task.task, 0), max_profit)
        acts, refused = executable_acts(view, decisions, external=bool(self.desk))
        score.refused += refused
        if self.desk:
            for act in acts.values():
                if act.task not in self._earned:
                    self._win(act, 0)
        score.bad_debt = sum(
            max(0, -account.equity) for account in view.accounts if account.requirement
        )
        score.worst_bad_debt = max(score.worst_bad_debt, score.bad_debt)
        self._equity = sum(account.equity for account in view.accounts)
        return {task.task: acts.get(task.task) for task in view.tasks}

    def _was_offered(self, task: bytes) -> bool:
        return task in self._tasks

    def _end(self, task: bytes) -> None:
        """Forget what concerns only the auction that has ended."""

    def _win(self, act: Act, price: int, execution: PaidWork | None = None) -> None:
        task = self._tasks[act.task]
        gross = self._book_gross(act, execution, task.chain, task.gas_units)
        self._earned[act.task] = self._earned.get(act.task, 0) + gross - price
        self._execute(act, gross, price, kind_of(task), task.market, int(act.size), task.account)

    def _book_gross(self, act: Act, execution: PaidWork | None, chain: int, units: int) -> int:
        """Book a win's gas, and return its profit before the price."""
        if execution is None:
            return act.profit
        gas = execution.gas
        if gas is None:
            gas = ViewIndex(self._view).gas_cost(chain, units) or 0
        self.score.gas += gas
        return execution.income - gas

    def _execute(
        self,
        act: Act,
        gross: int,
        price: int,
        kind: str,
        asset: bytes,
        size: int,
        account: bytes = b"",
    ) -> None:
        score, profit, known = self.score, gross - price, self._prices.get(asset)
        predicted = act.profit - price
        volume = 0 if known is None else sizing.value_floor(size, known.price, known.decimals)
        score.executed += 1
        score.volume += volume
        score.gross += gross
        score.paid += price
        score.predicted += predicted
        score.earn(profit)
        score.closes.append(
            AwardResult(
                self._now_ms, "executed", kind, symbol_text(asset), account.hex(), act.task.hex(),
                score.policy, volume, act.price, price, profit=profit, predicted=predicted,
                why=act.why,
            )
        )  # fmt: skip

    def _regret(self) -> int:
        """Return the tasks' profit at their reserve prices, less the actual profit."""
        return sum(
            max(0, best - max(0, self._earned.get(task, 0)))
            for task, best in self._max_profits.items()
        )


class _OrderScore(RecordedScore):
    """The accounting of a filling policy. It gets an order without an auction if the keeper did."""

    def __init__(
        self, policy: str, keeper: bytes, desk: str, ledger: Sequence[IncomeEntry] = ()
    ) -> None:
        super().__init__(policy, keeper, desk, ledger)
        self.score.of_orders = True
        self._offered: dict[bytes, Order] = {}
        self._delivered: set[bytes] = set()

    def _acts(self, view: MarketView, decisions: Sequence[Decision]) -> dict[bytes, Act | None]:
        in_auction = {order.order: order for order in view.orders if order.auctioned}
        self.score.tasks += len(in_auction.keys() - self._offered.keys())
        self._offered |= in_auction
        acts = {act.task: act for act in reversed(decisions) if isinstance(act, Act)}
        for order in view.orders + view.early_orders:
            act, execution = acts.get(order.order), self._executions.of(order.order)
            if act and not order.auctioned and execution and execution.is_own:
                self._deliver(order, act, execution.price, execution)
        return {order: acts.get(order) for order in in_auction}

    def _was_offered(self, task: bytes) -> bool:
        return task in self._offered

    def _end(self, task: bytes) -> None:
        del self._offered[task]

    def _win(self, act: Act, price: int, execution: PaidWork | None = None) -> None:
        self._deliver(self._offered[act.task], act, price, execution)

    def _deliver(self, order: Order, act: Act, price: int, execution: PaidWork | None) -> None:
        if execution is not None and order.order in self._delivered:
            return
        self._delivered.add(order.order)
        gross = self._book_gross(act, execution, order.destination, order.gas_units)
        self._execute(act, gross, price, "order", order.asked, int(order.asked_amount))


class _DutyScore(RecordedScore):
    """The accounting of a protection policy. All auctions of one order's duties have its id."""

    def __init__(
        self, policy: str, keeper: bytes, desk: str, ledger: Sequence[IncomeEntry] = ()
    ) -> None:
        super().__init__(policy, keeper, desk, ledger)
        self._offered: dict[bytes, Duty] = {}

    def _acts(self, view: MarketView, decisions: Sequence[Decision]) -> dict[bytes, Act | None]:
        in_auction = {duty.order: duty for duty in view.duties if duty.auctioned}
        self.score.tasks += len(in_auction.keys() - self._offered.keys())
        self._offered |= in_auction
        acts: dict[bytes, Act | None] = dict.fromkeys(in_auction)
        for act in decisions:
            if isinstance(act, Act) and rebate_of(in_auction.get(act.task), act) is None:
                self.score.refused += 1
            elif isinstance(act, Act):
                acts[act.task] = act
        return acts

    def _was_offered(self, task: bytes) -> bool:
        return task in self._offered

    def _end(self, task: bytes) -> None:
        del self._offered[task]

    def _win(self, act: Act, price: int, execution: PaidWork | None = None) -> None:
        score, duty, profit = self.score, self._offered[act.task], act.profit - price
        score.duties += 1
        score.premiums += duty.premium - price
        score.predicted += profit
        score.earn(profit)
        score.closes.append(
            AwardResult(
                self._now_ms, "won", "duty", symbol_text(duty.asset), "", act.task.hex(),
                score.policy, bid=act.price, price=price, profit=profit, predicted=profit,
                why=act.why,
            )
        )  # fmt: skip


def score_for(
    policy: str, keeper: bytes, desk: str, ledger: Sequence[IncomeEntry] = ()
) -> RecordedScore:
    """Return the accounting of a desk."""
    kinds = {ORDERS: _OrderScore, DUTIES: _DutyScore}
    return kinds.get(desk, RecordedScore)(policy, keeper, desk, ledger)
