"""Add a network's seals, auctions, receipts of awards and income to the node's record."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import structlog
from msgspec.structs import replace

from keeper.chain.port import Chain, Receipt
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import WEI_PRICE_PER_MICRO_USD, ChainId, ceil_div
from keeper.contracts.records.awards import EXECUTED_TOPIC, closed_size, price_due
from keeper.network.auction_record import auctions_of
from keeper.network.live.income import liquidation_entry
from keeper.node.income.ledger import IncomeLedger
from keeper.node.policy_runtime.recorder import Recorder
from keeper.snapshot.application import decode_payload
from keeper.snapshot.archive import Archive
from keeper.snapshot.competition.bids import decode_reveal
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.header import HEADER_CODEC
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.request import TaskOutcome
from policies.records.auction import AuctionRecord, OwnBids, OwnRounds
from policies.records.format import KIND_OF_DESK, ORDERS, Entry, ReceiptEntry, Sealed, Sent
from policies.records.income import OWN, Booked, IncomeEntry, IncomeKind

log = structlog.get_logger(__name__)

MAX_RECENT = 256
"""Auctions kept in memory: those of five full views."""


class CompetitionRecorder(Recorder):
    """The recorder of a network node. It reads seals from `archive` and receipts from `chains`."""

    def __init__(
        self,
        folder: Path,
        head: Mapping[str, object],
        archive: Archive,
        chains: Mapping[ChainId, Chain],
        metrics: Metrics,
        income: IncomeLedger,
    ) -> None:
        super().__init__(folder, head, metrics)
        self._archive, self._chains = archive, chains
        self.income, self._income_id = income, income.last_id()
        self.auctions = deque[AuctionRecord](maxlen=MAX_RECENT)
        """The latest auctions since the node's start, oldest first."""
        self.on_auctions: Callable[[Snapshot, Sequence[AuctionRecord]], None] = lambda *_: None
        """Receives every final view, with the auctions that it awarded."""
        self.on_payees: Callable[[Mapping[bytes, bytes]], None] = lambda _: None
        """Receives the address that each bidder for an awarded order is paid at."""
        self.on_lost_race: Callable[[], None] = lambda: None
        """Is called when another filler has delivered an early order ahead of this keeper."""
        self.on_failure: Callable[[bytes, str], None] = lambda *_: None
        """Receives a position or an order, and why this keeper has failed to execute it."""
        self.mode_of: Callable[[str], str] = lambda _: ""
        """Returns the mode of this keeper's policy of a kind."""
        self.own_rounds = OwnRounds()
        stored = archive.state()
        self._previous = None if stored is None else stored[1]

    def put(self, entry: Entry) -> None:
        """Queue one entry, and remember this keeper's bids."""
        if isinstance(entry, OwnBids):
            self.own_rounds.add(entry)
        super().put(entry)

    def on_seal(self, view: int) -> None:
        """Write a sealed view."""
        archived = self._archive.get(view)
        if archived is None or archived.seal is None:
            return
        seal = b"".join(number.to_bytes(32, "big") for number in archived.seal)
        header = HEADER_CODEC.encode(archived.header)
        self.put(Sealed(view, archived.sealed_ms or 0, header, archived.root, seal))

    def on_final(
        self, setting: EpochSetting, snapshot: Snapshot, payloads: Sequence[bytes]
    ) -> None:
        """Write the auctions of a final view. `payloads` are the final blocks' since the last."""
        previous, self._previous = self._previous, snapshot
        auctions = auctions_of(setting, previous, snapshot, payloads)
        for auction in auctions:
            self.auctions.append(auction)
            self.put(replace(auction, mode=self.mode_of(KIND_OF_DESK[auction.desk])))
        if any(auction.desk == ORDERS for auction in auctions):
            self.on_payees(_payees_in(payloads))
        self.on_auctions(snapshot, auctions)
        self._record_income()

    def _record_income(self) -> None:
        """Write the income ledger's new entries, and log those of the own account."""
        booked = self.income.after(self._income_id)
        self._income_id = max(booked, default=self._income_id)
        if valued := tuple(entry for entry in booked.values() if entry.uusd is not None):
            self.put(Booked(valued))
        own = [entry for entry in valued if entry.keeper == OWN]
        if logged := [entry for entry in own if entry.kind is not IncomeKind.GAS]:
            _log_income(logged, self.income.net())

    async def on_award_mined(self, award: OpenAward, rank: int, outcome: TaskOutcome) -> None:
        """Book an execution's income. The scoreboard cancels it if a reorg removes it."""
        receipt = await self._receipt(award, outcome)
        if receipt is not None and receipt.succeeded:
            self.income.book(_income_of(award, rank, receipt))

    async def _receipt(self, award: OpenAward, outcome: TaskOutcome) -> Receipt | None:
        try:
            return await self._chains[award.task.target.chain].receipt(outcome.transaction)
        except RemoteFault:
            return None  # the scoreboard books the income once it is final

    async def on_award_run(
        self, award: OpenAward, rank: int, outcome: TaskOutcome, native_price: int, predicted: int
    ) -> None:
        """Record the transaction that executed an award, and its profit.

        Args:
            award: the award.
            rank: this keeper's place in the award. Only the winner, rank 0, pays its bid.
            outcome: the transaction's outcome.
            native_price: the native token's price in 10**-8 USD, or 0 if it is unknown.
            predicted: the expected profit, µUSD.
        """
        target = award.task.target
        self.on_failure(target.subject, outcome.failure)
        if not outcome.transaction:
            return
        receipt = await self._receipt(award, outcome)
        place = (target.subject, "execute", int(target.chain), outcome.transaction)
        self.put(Sent(*place))
        if receipt is not None and receipt.succeeded:
            self.income.book(_income_of(award, rank, receipt))
        if receipt is None or not native_price:
            return  # without a price, the gas would be recorded as free
        self.put(
            ReceiptEntry(
                *place,
                int(receipt.succeeded),
                receipt.gas_used,
                receipt.gas_price,
                predicted,
                earned(award, rank, receipt, native_price),
            )
        )


def _payees_in(payloads: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return the payee of each keeper whose bids for orders these blocks reveal."""
    blocks = filter(None, map(decode_payload, payloads))
    vectors = (decode_reveal(body) for _, _, bodies in blocks for body in bodies)
    return {vector.bidder: vector.payee for vector in vectors if vector and vector.payee}


def _log_income(entries: Sequence[IncomeEntry], last_net: int) -> None:
    """Log each entry with the net result after it."""
    net = last_net - sum(entry.uusd or 0 for entry in entries)
    for entry in entries:
        net += entry.uusd or 0
        log.info(
            "income_booked",
            kind=entry.kind.value,
            chain=entry.chain,
            uusd=entry.uusd,
            gwei=entry.gwei,
            price_uusd=entry.price,
            cancelled=not entry.count,
            net_uusd=net,
        )


def earned(award: OpenAward, rank: int, receipt: Receipt, native_price: int) -> int:
    """Return an execution's profit in µUSD: the bonus, less gas and (for rank 0) the price."""
    gas = ceil_div(receipt.fee * native_price, WEI_PRICE_PER_MICRO_USD)
    return (_income_of(award, rank, receipt).uusd or 0) - gas


def _income_of(award: OpenAward, rank: int, receipt: Receipt) -> IncomeEntry:
    executed = b"".join(
        event.data
        for event in receipt.logs
        if receipt.succeeded and event.topics[:2] == (EXECUTED_TOPIC, award.task.id)
    )
    bonus, price = int.from_bytes(executed[96:128], "big"), award.price
    if award.task.seen_size:
        price = price_due(price, closed_size(executed), award.task.size)
    return liquidation_entry(award.task.id, award.task.target.chain, bonus, price, rank)
