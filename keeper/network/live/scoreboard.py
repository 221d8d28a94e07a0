"""Follow each recorded auction to its execution and payment, and book its income.

    liquidation   awarded ─▶ executed at the venue ─▶ the account's loss is paid from its collateral
    order         awarded ─▶ filled at the destination ─▶ the filler is paid at the origin
    duty          awarded

The bids, the winner and the price are those of the node's auction record. The later steps come from
the final views and from the chains' tables at their cuts. The results are stored, and cover the
views that this node has seen.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache

import msgspec

from keeper.chain.index.table import Table
from keeper.common.formatting import CHAINS
from keeper.common.json_object import Json
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts.records import bonds
from keeper.contracts.records.awards import VOIDED_TOPIC, Execution, executions, price_due
from keeper.contracts.records.intents import find_order
from keeper.network.live.direct_fills import DirectFills, paid_deliveries
from keeper.network.live.followed import (
    FollowedAuction,
    LiquidationEffect,
    LossSettlement,
    award_marks,
    bad_debt_of,
)
from keeper.network.live.income import (
    IncomeProgress,
    OlderPayout,
    PublicIncome,
    Tables,
    delivery_entry,
    liquidation_entry,
    parameters_at,
)
from keeper.network.live.objects import AuctionStage, AuctionSubject, LiveRanking
from keeper.network.live.own_awards import OwnDuties, end_duties, ending_of
from keeper.network.live.ranking import NetHistory, scores
from keeper.node.income.ledger import IncomeLedger, native_cost
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.bids import MAX_PRICE
from keeper.snapshot.competition.order_state import AwardOutcome, OrderAuctions
from keeper.snapshot.competition.state import AwardState, auctions_in
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.types import Snapshot
from policies.api import Bond, Kind
from policies.records.auction import AuctionRecord
from policies.records.endings import AwardEnded
from policies.records.format import DUTIES, ORDERS
from policies.records.income import IncomeEntry, IncomeKind

MAX_KEPT = 32
"""The ended auctions that are kept: more than the page shows."""
MAX_UNPAID = 256
"""The executed auctions whose payment is awaited. Each costs a table lookup in every view."""
KINDS = {ORDERS: AuctionSubject.ORDER, DUTIES: AuctionSubject.DUTY}


class KeeperResults(msgspec.Struct):
    """One keeper's counts. Releases up to 0.4.0 also summed its µUSD and its slashed wei here."""

    wins: int = 0
    earned: int = 0
    slashed: int = 0
    direct_fills: int = 0


class StoredScoreboard(msgspec.Struct):
    """The stored state. Only releases up to 0.4.0 wrote `hub_block` and `rewards`.

    `header` is the hash of the last view's header, which shows a gap before the next one.
    """

    since_view: int | None = None
    view: int = 0
    hub_block: int = -1
    results: dict[bytes, KeeperResults] = {}
    auctions: list[FollowedAuction] = []
    rewards: list[OlderPayout] = []
    income: IncomeProgress = msgspec.field(default_factory=IncomeProgress)
    history: NetHistory = msgspec.field(default_factory=NetHistory)
    direct_fills: DirectFills = msgspec.field(default_factory=DirectFills)
    lost_races: int = 0
    own_duties: OwnDuties = {}
    header: bytes = b""
    missed_views: int = 0


class LiveScoreboard:
    """The followed auctions and the keepers' results.

    Args:
        network: the contents of network.json.
        store: the node's database.
        table_at: returns a chain's table at its block of a cut, or None if the index lacks it.
        transfer_minimum: the smallest loss in µUSD that the network collects.
        me: this keeper's address.
    """

    def __init__(
        self,
        network: NetworkSpec,
        store: Store,
        table_at: Callable[[CutBlock], Table | None],
        transfer_minimum: int,
        me: bytes,
    ) -> None:
        self._network, self._store, self._table_at = network, store, table_at
        self._transfer_minimum = transfer_minimum
        self._me, self._ledger = me, IncomeLedger(store)
        create = "CREATE TABLE scoreboard (one INTEGER PRIMARY KEY CHECK (one = 1), state BLOB)"
        store.table("scoreboard", 1, create, added=True)
        stored = store.read("SELECT state FROM scoreboard")
        self.state = (
            msgspec.json.decode(stored[0][0], type=StoredScoreboard)
            if stored
            else StoredScoreboard()
        )
        self.revision = 0
        """Counts the changes of `state`'s auctions and results."""
        self._has_unsaved_race = False
        self.on_ended: Callable[[AwardEnded], None] = lambda _: None
        """Receives the end of each award that this keeper has won."""
        self.on_view: Callable[[int, list[AuctionRecord], list[FollowedAuction]], None] = (
            lambda *_: None
        )
        """Receives each view's time, its new auctions, and all whose stage has changed."""
        self.stored_execution: Callable[[ChainId, bytes], Execution | None] = lambda *_: None
        """Finds an execution that a table has dropped during a gap in this node's views."""
        self._changed: dict[bytes, FollowedAuction] = {}
        self._indebted: set[bytes] = set()
        """The accounts whose bad debt a liquidation of the present view has taken."""
        self._income = PublicIncome(network, self._ledger, me, self.state.income)
        if self.state.hub_block >= 0:
            self._book_older_sums()

    def _book_older_sums(self) -> None:
        state, hub = self.state, self._network.hub
        for keeper, results in state.results.items():
            penalties = native_cost(IncomeKind.PENALTIES, b"", "", hub, results.slashed)
            self._ledger.book(
                IncomeEntry(IncomeKind.OTHER_WORK, b"", results.earned, keeper=keeper),
                msgspec.structs.replace(penalties, keeper=keeper),
            )
            state.income.slashed[keeper] = results.slashed
            state.results[keeper] = KeeperResults(results.wins)
        state.income.blocks[hub], state.hub_block = state.hub_block, -1

    def ranking(
        self,
        records: Mapping[bytes, bonds.BondRecord],
        policies: Mapping[bytes, str],
        competing: Mapping[bytes, Bond],
    ) -> Json[LiveRanking]:
        """Return the ranking, given the keepers' bonds, their policies' names and their locks."""
        state, hub = self.state, self._network.hub
        keepers = scores(
            self._ledger.totals(public=True),
            state.history,
            wins={keeper: results.wins for keeper, results in state.results.items()},
            direct_fills={keeper: one.direct_fills for keeper, one in state.results.items()},
            lost_races=state.lost_races,
            own_totals=self._ledger.totals(),
            competing=competing,
            slashed=state.income.slashed,
            bonds={keeper: bond.amount for keeper, bond in records.items() if bond.amount},
            policies=policies,
            me=self._me,
        )
        times = [at_ms for at_ms, _ in state.history.samples]
        token = CHAINS[hub][1] if hub in CHAINS else ""
        return LiveRanking(state.since_view, token, keepers, times, state.missed_views).json()

    def on_lost_race(self) -> None:
        """Count an early order that another filler has delivered ahead of this keeper."""
        self.state.lost_races += 1
        self._has_unsaved_race = True

    def on_failure(self, subject: bytes, failure: str) -> None:
        """Keep why this keeper has failed to execute the award of a position or an order."""
        for auction in self.state.auctions:
            if auction.subject == subject and auction.stage is AuctionStage.AWARDED:
                auction.failure = failure

    def on_final(self, snapshot: Snapshot, recorded: Iterable[AuctionRecord]) -> None:
        """Apply a final view, with the auctions that the record has taken from it."""
        state, view, revision = self.state, snapshot.header.view, self.revision
        if view <= state.view:
            return
        found = ((block.chain, self._table_at(block)) for block in snapshot.header.cut)
        tables = {chain: table for chain, table in found if table is not None}
        awards = auctions_in(snapshot.state.rules)
        if state.since_view is None:
            state.since_view, self.revision = view, revision + 1
        has_gap = state.header not in (b"", snapshot.header.previous)
        if has_gap:
            state.missed_views += view - state.view - 1
            self.revision += 1
        state.view, state.header, self._indebted = view, snapshot.header.hash(), set()
        known = {auction.id for auction in state.auctions}
        new = {auction.id: auction for auction in recorded if auction.id not in known}
        marks = award_marks((*snapshot.state.outstanding, *snapshot.decisions)) if new else {}
        for auction in new.values():
            self._add(auction, marks.get(auction.id, 0), tables)
            self._add_own_duty(auction, awards)
        for one in state.auctions if has_gap else ():
            one.has_gap |= one.is_running
        self._follow_liquidations(snapshot, awards, tables)
        self._follow_orders(awards.orders, tables)
        for ended in end_duties(state.own_duties, awards.standby, self._me):
            self.on_ended(ended)
            self.revision += 1
        self._add_direct_fills(snapshot, tables)
        if self.state.rewards and tables:
            self._income.add_older_payouts(self.state.rewards, tables)
            self.state.rewards = []
        self.revision += self._income.finish(snapshot, tables)
        now_ms = self._network.genesis_time_ms + snapshot.header.tick * self._network.tick_ms
        if state.history.is_due(now_ms):
            state.history.add(now_ms, self._ledger.totals(public=True))
        awaited = [one for one in state.auctions if one.stage is AuctionStage.EXECUTED]
        for abandoned in awaited[:-MAX_UNPAID]:
            self._advance(abandoned, AuctionStage.UNKNOWN)
        changed, self._changed = list(self._changed.values()), {}
        self.on_view(now_ms, list(new.values()), changed)
        if self.revision != revision or self._has_unsaved_race:
            self._save()
            self._has_unsaved_race = False

    def _advance(self, auction: FollowedAuction, stage: AuctionStage) -> None:
        if auction.stage is AuctionStage.AWARDED and auction.winner == self._me:
            desk = ORDERS if auction.kind is AuctionSubject.ORDER else ""
            ending = ending_of(stage, auction.executor, self._me, auction.failure)
            self.on_ended(AwardEnded(auction.subject, auction.award_view, desk, *ending))
        auction.stage, self._changed[auction.id] = stage, auction
        if stage is AuctionStage.EXECUTED:
            auction.executed_view = self.state.view
        elif stage is AuctionStage.PAID:
            auction.paid_view = self.state.view
        self.revision += 1

    def _at(self, kind: AuctionSubject, stage: AuctionStage) -> list[FollowedAuction]:
        return [one for one in self.state.auctions if one.stage is stage and one.kind is kind]

    def _save(self) -> None:
        auctions = self.state.auctions
        dropped = {one.id for one in [one for one in auctions if not one.is_running][:-MAX_KEPT]}
        auctions[:] = [one for one in auctions if one.id not in dropped]
        with self._store.cached() as database:
            raw = msgspec.json.encode(self.state)  # msgpack has no integers as large as a bond
            database.execute("INSERT OR REPLACE INTO scoreboard VALUES (1, ?)", (raw,))

    def _add(self, recorded: AuctionRecord, mark_e8: int, tables: Tables) -> None:
        auction = FollowedAuction(
            id=recorded.id,
            kind=KINDS.get(recorded.desk, AuctionSubject.LIQUIDATION),
            subject=recorded.task,
            opened_view=recorded.listed or None,
            award_view=recorded.view,
            commits=tuple(recorded.committed),
            bids=tuple((bid.bidder, bid.price, bid.counted) for bid in recorded.bids),
            winner=recorded.winner,
            price=recorded.price,
            value=recorded.value,
            most=0 if recorded.max_bid == MAX_PRICE else recorded.max_bid,
            market=recorded.market,
            account=recorded.account,
            chain=recorded.chain,
            is_older=False,
            award_ms=recorded.at_ms,
            mark_e8=mark_e8,
        )
        if auction.kind is AuctionSubject.ORDER:
            auction.payment_chain = _origin_of(self._network, tables, auction.subject)
        elif auction.kind is AuctionSubject.DUTY:
            auction.stage = AuctionStage.ON_DUTY
        self.state.auctions.append(auction)
        self._changed[auction.id] = auction
        self.state.results.setdefault(auction.winner, KeeperResults()).wins += 1
        self.revision += 1

    def _add_own_duty(self, recorded: AuctionRecord, awards: AwardState) -> None:
        if recorded.desk == DUTIES and recorded.winner == self._me:
            for duty in awards.standby.roster.of(recorded.task):
                if duty.id == recorded.id:
                    self.state.own_duties[duty.id] = duty.order, duty.start, recorded.view

    # liquidations

    def _follow_liquidations(self, snapshot: Snapshot, awards: AwardState, tables: Tables) -> None:
        still_open = {award.task.id: award.task for award in awards.awards}
        blocks: dict[int, int] = {block.chain: block.number for block in snapshot.header.cut}

        @cache
        def executions_on(chain: ChainId) -> dict[bytes, Execution]:
            found = executions(self._network.chain(chain), tables[chain]) if chain in tables else ()
            return {execution.task: execution for execution in found}

        for auction in self._at(AuctionSubject.LIQUIDATION, AuctionStage.AWARDED):
            if task := still_open.get(auction.id):
                auction.seen_block = blocks.get(auction.chain, 0)
                auction.priced_size = task.size if task.seen_size else 0
            else:
                chain = ChainId(auction.chain)
                execution = executions_on(chain).get(auction.id)
                execution = execution or self.stored_execution(chain, auction.id)
                self._advance(auction, self._end_award(auction, execution, snapshot, tables))
                if auction.stage is not AuctionStage.UNKNOWN:
                    self._income.confirm(IncomeKind.LIQUIDATIONS, auction.id, auction.executor)
                if auction.stage is not AuctionStage.VOIDED and auction.executor != auction.winner:
                    self._income.expect_penalty(auction.id, Kind.LIQUIDATION)
                if execution and not execution.size:
                    self._advance(auction, AuctionStage.SETTLED)
        if executed := self._at(AuctionSubject.LIQUIDATION, AuctionStage.EXECUTED):
            losses = LossSettlement(
                self._network, snapshot, tables, executed, self._transfer_minimum
            )
            for auction in executed:
                transfers, stage = auction.transfers, losses.follow(auction)
                self.revision += auction.transfers != transfers
                if stage is not auction.stage:
                    self._advance(auction, stage)

    def _note_effect(
        self, auction: FollowedAuction, execution: Execution, snapshot: Snapshot
    ) -> int:
        """Keep what an execution did, and return the auction price that is due for it."""
        price = auction.price
        if auction.priced_size:
            price = price_due(price, execution.size, auction.priced_size)
        market = parameters_at(self._network, snapshot).margin.market_of.get(execution.market)
        entry = liquidation_entry(auction.id, auction.chain, execution.bonus, price, execution.rank)
        effect = LiquidationEffect(
            execution.size, market.decimals if market else 0, execution.bonus, entry.price
        )
        auction.executor, auction.effect = execution.keeper, effect
        if execution.size and auction.account not in self._indebted:
            self._indebted.add(auction.account)
            effect.bad_debt = bad_debt_of(snapshot, auction.account)
        return price

    def _end_award(
        self,
        auction: FollowedAuction,
        execution: Execution | None,
        snapshot: Snapshot,
        tables: Tables,
    ) -> AuctionStage:
        """Return the stage of an award that is no longer open, and credit its executor."""
        if auction.chain not in tables:
            return AuctionStage.UNKNOWN
        spec, table = self._network.chain(ChainId(auction.chain)), tables[ChainId(auction.chain)]
        if execution is not None:
            price = self._note_effect(auction, execution, snapshot)
            self._income.add_execution(execution, price, only_public=auction.is_older)
            return AuctionStage.EXECUTED
        if table.get(spec.contract("Awards") or b"", VOIDED_TOPIC, auction.id) is not None:
            return AuctionStage.VOIDED
        # After a gap in this node's views, the table may have dropped the execution already.
        was_watched = table.complete_after <= auction.seen_block
        return AuctionStage.MISSED if was_watched else AuctionStage.UNKNOWN

    # orders

    def _follow_orders(self, orders: OrderAuctions, tables: Tables) -> None:
        if awarded := self._at(AuctionSubject.ORDER, AuctionStage.AWARDED):
            still_open = {award.id for award in orders.awards}
            ended = (*orders.results, *(rebate.result for rebate in orders.rebates))
            results = {(result.order, result.award_view): result for result in ended}
            for auction in (one for one in awarded if one.id not in still_open):
                result = results.get((auction.subject, auction.award_view))
                if result is None:
                    self._advance(auction, AuctionStage.UNKNOWN)
                elif result.outcome is AwardOutcome.MISSED:
                    self._advance(auction, AuctionStage.MISSED)
                else:
                    auction.executor = result.keeper or None
                    auction.margin = auction.most - result.rebate
                    self._advance(auction, AuctionStage.EXECUTED)
                    if result.keeper:
                        self._income.confirm(IncomeKind.DELIVERIES, result.order, result.keeper)
                if auction.executor != auction.winner:
                    self._income.expect_penalty(auction.id, Kind.FILLING)
        for auction in self._at(AuctionSubject.ORDER, AuctionStage.EXECUTED):
            if auction.payment_chain is None:
                auction.payment_chain = _origin_of(self._network, tables, auction.subject)
            if auction.payment_chain is None or auction.payment_chain not in tables:
                continue
            origin = ChainId(auction.payment_chain)
            order = find_order(self._network.chain(origin), tables[origin], auction.subject)
            if order is None or order.closed:  # a table drops a closed order
                self._advance(auction, AuctionStage.PAID)
                if auction.executor is not None:
                    rebate = auction.most - auction.margin
                    entry = delivery_entry(auction.subject, origin, auction.most, rebate)
                    self._income.add(auction.executor, entry)

    def _add_direct_fills(self, snapshot: Snapshot, tables: Tables) -> None:
        state = self.state
        awarded = {auction.subject for auction in state.auctions if auction.executor}
        prices = snapshot.state.prices
        for fill in paid_deliveries(self._network, tables, state.income.blocks, prices, awarded):
            if fill not in state.direct_fills.waiting:
                state.direct_fills.waiting.append(fill)
                self.revision += 1
        for keeper, entry in state.direct_fills.take_known():
            if self._ledger.find(entry.kind, entry.key, keeper) is None:
                # The filler books the own account, where a reorg can also cause a loss.
                self._ledger.book(msgspec.structs.replace(entry, keeper=keeper))
                state.results.setdefault(keeper, KeeperResults()).direct_fills += 1
                self.revision += 1


def _origin_of(network: NetworkSpec, tables: Tables, order: bytes) -> ChainId | None:
    """Return the chain on which an order was opened, or None if no table has the order."""
    return next((at for at in tables if find_order(network.chain(at), tables[at], order)), None)
