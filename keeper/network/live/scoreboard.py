"""Follow each recorded auction to its execution and payment, and sum the keepers' results.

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
from keeper.common.store import Store
from keeper.common.units import PPM, ChainId
from keeper.contracts.records import bonds, ledger
from keeper.contracts.records.awards import VOIDED_TOPIC, Execution, executions
from keeper.contracts.records.events import address, leaf_used, rows, unsigned
from keeper.contracts.records.intents import find_order
from keeper.contracts.records.positions import LEDGER_STATE, system_account, unsettled
from keeper.network.live.objects import AuctionStage, AuctionSubject
from keeper.network.status.network_income import POOLS
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition import state as award_state
from keeper.snapshot.competition.bids import MAX_PRICE
from keeper.snapshot.competition.order_state import AwardOutcome, OrderAuctions
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.derive import Snapshot
from policies.records.auction import AuctionRecord
from policies.records.format import DUTIES, ORDERS

MAX_KEPT = 32
"""The ended auctions that are kept: more than the page shows."""
MAX_UNPAID = 256
"""The executed auctions whose payment is awaited. Each costs a table lookup in every view."""
KINDS = {ORDERS: AuctionSubject.ORDER, DUTIES: AuctionSubject.DUTY}

Tables = Mapping[ChainId, Table]


class FollowedAuction(msgspec.Struct):
    """An awarded auction. Its fields are stored by name, and `LiveAuction` describes most.

    `subject` is the position's hash or the order's ID, and `margin` what the executor of an order
    earns once it is paid. `seen_block` is its chain's block in the last cut at which it was open.
    `transfers` are the decisions that pay the loss, as (chain, contract, leaf).
    """

    id: bytes
    kind: AuctionSubject
    subject: bytes
    opened_view: int | None
    award_view: int
    commits: tuple[bytes, ...]
    bids: tuple[tuple[bytes, int, bool], ...]
    winner: bytes
    price: int
    value: int
    chain: int
    stage: AuctionStage = AuctionStage.AWARDED
    most: int = 0
    market: bytes = b""
    account: bytes = b""
    seen_block: int = 0
    executed_view: int | None = None
    executor: bytes | None = None
    margin: int = 0
    transfers: tuple[tuple[int, bytes, bytes], ...] = ()
    payment_chain: int | None = None
    paid_view: int | None = None

    @property
    def is_running(self) -> bool:
        """Whether its execution or its payment is awaited."""
        return self.stage in (AuctionStage.AWARDED, AuctionStage.EXECUTED)


class KeeperResults(msgspec.Struct):
    """One keeper's wins, its earnings in µUSD, and its penalties in wei."""

    wins: int = 0
    earned: int = 0
    slashed: int = 0


class StoredScoreboard(msgspec.Struct):
    """The stored state. `rewards` are the payouts in flight: (chain, vault, leaf, keeper, µUSD)."""

    since_view: int | None = None
    view: int = 0
    hub_block: int = -1
    results: dict[bytes, KeeperResults] = {}
    auctions: list[FollowedAuction] = []
    rewards: list[tuple[int, bytes, bytes, bytes, int]] = []


class LiveScoreboard:
    """The followed auctions and the keepers' results.

    Args:
        network: the contents of network.json.
        store: the node's database.
        table_at: returns a chain's table at its block of a cut, or None if the index lacks it.
        transfer_minimum: the smallest loss in µUSD that the network collects.
    """

    def __init__(
        self,
        network: NetworkSpec,
        store: Store,
        table_at: Callable[[CutBlock], Table | None],
        transfer_minimum: int,
    ) -> None:
        self._network, self._store, self._table_at = network, store, table_at
        self._transfer_minimum = transfer_minimum
        self._pools = {system_account(network, pool) for pool in POOLS}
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

    def on_final(self, snapshot: Snapshot, recorded: Iterable[AuctionRecord]) -> None:
        """Apply a final view, with the auctions that the record has taken from it."""
        state, view, revision = self.state, snapshot.header.view, self.revision
        if view <= state.view:
            return
        found = ((block.chain, self._table_at(block)) for block in snapshot.header.cut)
        tables = {chain: table for chain, table in found if table is not None}
        awards = award_state.decode(snapshot.state.rules["award"])
        if state.since_view is None:
            state.since_view, self.revision = view, revision + 1
        state.view = view
        known = {auction.id for auction in state.auctions}
        for auction in recorded:
            if auction.id not in known:
                known.add(auction.id)
                self._add(auction, tables)
        self._follow_liquidations(snapshot, awards, tables)
        self._follow_orders(awards.orders, tables)
        self._follow_rewards(snapshot, tables)
        self._count_penalties(snapshot, tables)
        if self.revision != revision:
            self._save()

    def _results(self, keeper: bytes) -> KeeperResults:
        """Return a keeper's results, for the caller to change."""
        self.revision += 1
        return self.state.results.setdefault(keeper, KeeperResults())

    def _advance(self, auction: FollowedAuction, stage: AuctionStage) -> None:
        auction.stage = stage
        if stage is AuctionStage.EXECUTED:
            auction.executed_view = self.state.view
        elif stage is AuctionStage.PAID:
            auction.paid_view = self.state.view
        self.revision += 1

    def _at(self, kind: AuctionSubject, stage: AuctionStage) -> list[FollowedAuction]:
        return [one for one in self.state.auctions if one.stage is stage and one.kind is kind]

    def _save(self) -> None:
        auctions = self.state.auctions
        awaited = [one for one in auctions if one.stage is AuctionStage.EXECUTED]
        for abandoned in awaited[:-MAX_UNPAID]:
            abandoned.stage = AuctionStage.UNKNOWN
        dropped = {one.id for one in [one for one in auctions if not one.is_running][:-MAX_KEPT]}
        auctions[:] = [one for one in auctions if one.id not in dropped]
        with self._store.cached() as database:
            raw = msgspec.json.encode(self.state)  # msgpack has no integers as large as a bond
            database.execute("INSERT OR REPLACE INTO scoreboard VALUES (1, ?)", (raw,))

    def _add(self, recorded: AuctionRecord, tables: Tables) -> None:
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
        )
        if auction.kind is AuctionSubject.ORDER:
            auction.payment_chain = _origin_of(self._network, tables, auction.subject)
        elif auction.kind is AuctionSubject.DUTY:
            auction.stage = AuctionStage.ON_DUTY
        self.state.auctions.append(auction)
        self._results(auction.winner).wins += 1

    # liquidations

    def _follow_liquidations(self, snapshot: Snapshot, awards: AwardState, tables: Tables) -> None:
        still_open = {award.task.id for award in awards.awards}
        blocks: dict[int, int] = {block.chain: block.number for block in snapshot.header.cut}

        @cache
        def executions_on(chain: ChainId) -> dict[bytes, Execution]:
            found = executions(self._network.chain(chain), tables[chain]) if chain in tables else ()
            return {execution.task: execution for execution in found}

        for auction in self._at(AuctionSubject.LIQUIDATION, AuctionStage.AWARDED):
            if auction.id in still_open:
                auction.seen_block = blocks.get(auction.chain, 0)
            else:
                execution = executions_on(ChainId(auction.chain)).get(auction.id)
                self._advance(auction, self._end_award(auction, execution, tables))
        if executed := self._at(AuctionSubject.LIQUIDATION, AuctionStage.EXECUTED):
            losses = ledger.decode(snapshot.state.rules.get(LEDGER_STATE, b""))
            decided = {decision.leaf for decision in snapshot.decisions}
            followed = decided.union(leaf for one in executed for _, _, leaf in one.transfers)
            paying = _by_debtor(one for one in losses.pending if one.leaf in followed)
            for auction in executed:
                self._follow_loss(auction, losses, paying, decided, tables)

    def _end_award(
        self, auction: FollowedAuction, execution: Execution | None, tables: Tables
    ) -> AuctionStage:
        """Return the stage of an award that is no longer open, and credit its executor."""
        if auction.chain not in tables:
            return AuctionStage.UNKNOWN
        spec, table = self._network.chain(ChainId(auction.chain)), tables[ChainId(auction.chain)]
        if execution is not None:
            auction.executor = execution.keeper
            price = min(auction.price, execution.bonus) if execution.rank == 0 else 0
            self._results(execution.keeper).earned += execution.bonus - price
            return AuctionStage.EXECUTED
        if table.get(spec.contract("Awards") or b"", VOIDED_TOPIC, auction.id) is not None:
            return AuctionStage.VOIDED
        # After a gap in this node's views, the table may have dropped the execution already.
        was_watched = table.complete_after <= auction.seen_block
        return AuctionStage.MISSED if was_watched else AuctionStage.UNKNOWN

    def _follow_loss(
        self,
        auction: FollowedAuction,
        losses: ledger.LossLedger,
        paying: Mapping[ledger.Key, list[ledger.PendingTransfer]],
        decided: set[bytes],
        tables: Tables,
    ) -> None:
        """Await a transfer that was decided after the execution and settles the account's loss."""
        for chain, vault, leaf in auction.transfers:
            if chain in tables and leaf_used(tables[ChainId(chain)], vault, leaf):
                auction.payment_chain = chain
                self._advance(auction, AuctionStage.PAID)
                return
        spec = self._network.chain(ChainId(auction.chain))
        debtor = (spec.id, spec.contract("Perps") or b"", auction.account)
        known = {leaf for _, _, leaf in auction.transfers}
        transfers = tuple(
            (int(transfer.chain), transfer.contract, transfer.leaf)
            for transfer in paying.get(debtor, ())
            if transfer.leaf in known or transfer.leaf in decided
        )
        if transfers and transfers != auction.transfers:
            auction.payment_chain, self.revision = transfers[0][0], self.revision + 1
        was_in_flight, auction.transfers = bool(auction.transfers), transfers
        if not transfers and spec.id in tables:
            owed = -unsettled(spec, tables[spec.id], losses, {auction.account}).get(debtor[2], 0)
            if owed < self._transfer_minimum:
                self._advance(auction, AuctionStage.PAID if was_in_flight else AuctionStage.SETTLED)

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
                    self._results(auction.executor).earned += auction.margin

    # rewards and penalties

    def _follow_rewards(self, snapshot: Snapshot, tables: Tables) -> None:
        """Credit each payout from a reward pool once its vault has executed it."""
        state = self.state
        if state.rewards:
            outstanding = {decision.leaf for decision in snapshot.state.outstanding}
            for chain, vault, leaf, keeper, value in state.rewards:
                table = None if leaf in outstanding else tables.get(ChainId(chain))
                if table is not None and leaf_used(table, vault, leaf):
                    self._results(keeper).earned += value
            state.rewards = [reward for reward in state.rewards if reward[2] in outstanding]
        hub = self._network.chain(self._network.hub)
        payouts = [
            decision
            for decision in snapshot.decisions
            if decision.kind == "Transfer" and decision.fields[0] in self._pools
        ]
        if not payouts or hub.id not in tables:
            return
        keepers = {self._network.account(one): one for one in bonds.bonds(hub, tables[hub.id])}
        for payout in payouts:
            _, account, token, amount = payout.fields[:4]
            assert isinstance(account, bytes), "the fields of a Transfer"
            assert isinstance(amount, int)
            if account in keepers:
                listed = self._network.chain(payout.chain).tokens
                unit = 10 ** next(one.decimals for one in listed if one.address == token)
                place = (payout.chain, payout.contract, payout.leaf)
                state.rewards.append((*place, keepers[account], amount * PPM // unit))
                self.revision += 1

    def _count_penalties(self, snapshot: Snapshot, tables: Tables) -> None:
        hub = self._network.chain(self._network.hub)
        block = next(at.number for at in snapshot.header.cut if at.chain == hub.id)
        if hub.id not in tables or block == self.state.hub_block:
            return
        # A table that folds has the penalties of the latest blocks, and any other has all.
        table = tables[hub.id].since(self.state.hub_block)
        self.state.hub_block = block
        slashed: dict[bytes, int] = {}
        for (keeper, _), data in rows(table, hub.contract("Bonds"), bonds.SLASHED_TOPIC, 2, 1):
            slashed[address(keeper)] = slashed.get(address(keeper), 0) + unsigned(data, 0)
        for keeper, amount in slashed.items():
            before = self.state.results.get(keeper, KeeperResults()).slashed
            if (total := before + amount if hub.folds else amount) != before:
                self._results(keeper).slashed = total


def _by_debtor(
    transfers: Iterable[ledger.PendingTransfer],
) -> dict[ledger.Key, list[ledger.PendingTransfer]]:
    """Return the transfers that settle a loss of each account at a venue."""
    paying: dict[ledger.Key, list[ledger.PendingTransfer]] = {}
    for transfer in transfers:
        for debtor in {key for key, amount in transfer.entries if amount < 0}:
            paying.setdefault(debtor, []).append(transfer)
    return paying


def _origin_of(network: NetworkSpec, tables: Tables, order: bytes) -> ChainId | None:
    """Return the chain on which an order was opened, or None if no table has the order."""
    return next((at for at in tables if find_order(network.chain(at), tables[at], order)), None)
