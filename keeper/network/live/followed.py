"""An awarded auction as the scoreboard stores it, and the settlement of a liquidation's loss."""

from collections.abc import Iterable, Sequence

import msgspec

from keeper.common.legs import LegKind
from keeper.common.units import ChainId
from keeper.contracts.records import ledger
from keeper.contracts.records.events import leaf_used
from keeper.contracts.records.positions import ledger_in, unsettled
from keeper.network.live.income import Tables, payment_value
from keeper.network.live.objects import AuctionStage, AuctionSubject
from keeper.network.status.accounts import leg_value
from keeper.settings.network import NetworkSpec
from keeper.snapshot.decision_fields import AwardFields, TransferFields, fields_of
from keeper.snapshot.decisions import Decision
from keeper.snapshot.types import Snapshot

_MARK_FIELD = len(AwardFields._fields) + 2
"""From contract version 7 on, an award ends with its bonus, its position and its closing price."""


class LossPayment(msgspec.Struct):
    """A transfer of a liquidated account's own tokens to a pool, with their value in µUSD."""

    leaf: bytes
    chain: int
    uusd: int
    is_made: bool = False
    transaction: bytes | None = None


class LiquidationEffect(msgspec.Struct):
    """What the execution of an award did on its chain. `ExploredLiquidation` describes the fields.

    `size` is in 10**-`decimals` of the market, and `price_paid` is the executor's auction price.
    """

    size: int
    decimals: int
    bonus: int
    price_paid: int
    bad_debt: int = 0
    payments: list[LossPayment] = []
    transaction: bytes | None = None
    at_ms: int = 0


class FollowedAuction(msgspec.Struct):
    """An awarded auction. Its fields are stored by name, and `LiveAuction` describes most.

    `subject` is the position's hash or the order's ID, and `margin` what the executor of an order
    earns once it is paid. `seen_block` is its chain's block in the last cut at which it was open.
    `transfers` are the decisions that pay the loss, as (chain, contract, leaf). `is_older` marks an
    award from a release up to 0.4.0, which has booked its own receipt under another key.
    `priced_size` is the awarded size, if the venue lowers the price for a smaller close.
    `failure` is why this keeper's last attempt to execute it failed. `mark_e8` is the price at
    which a liquidation closes; 0 before contract version 7. `own_reasons` explains this keeper's
    bid, of which it knows more than the record. With `has_gap`, this node has missed views while
    it was running, and so perhaps a payment.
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
    is_older: bool = True
    priced_size: int = 0
    failure: str = ""
    award_ms: int = 0
    has_gap: bool = False
    mark_e8: int = 0
    effect: LiquidationEffect | None = None
    own_reasons: dict[bytes, str] = {}

    @property
    def is_running(self) -> bool:
        """Whether its execution or its payment is awaited."""
        return self.stage in (AuctionStage.AWARDED, AuctionStage.EXECUTED)


def award_marks(decisions: Iterable[Decision]) -> dict[bytes, int]:
    """Return the closing price of each award that names one, by its task."""
    awards = (one for one in decisions if one.kind == "Award" and len(one.fields) > _MARK_FIELD)
    return {one.key: mark for one in awards if isinstance(mark := one.fields[_MARK_FIELD], int)}


def bad_debt_of(snapshot: Snapshot, account: bytes) -> int:
    """Return the µUSD by which an account without positions owes more than it holds, or 0."""
    legs = snapshot.legs.get(account, ()) if snapshot.cache else ()
    if any(leg.kind is LegKind.PERP and leg.size for leg in legs):
        return 0
    values = [leg_value(snapshot.book.marks, leg) for leg in legs]
    return 0 if None in values else max(0, -sum(filter(None, values)))


class LossSettlement:
    """What one view shows of the transfers that settle the losses of executed liquidations.

    Args:
        network: the contents of network.json.
        snapshot, tables: the final view, and the chains' tables at its cut.
        executed: the liquidations whose payment is awaited.
        minimum: the smallest loss in µUSD that the network collects.
    """

    def __init__(
        self,
        network: NetworkSpec,
        snapshot: Snapshot,
        tables: Tables,
        executed: Sequence[FollowedAuction],
        minimum: int,
    ) -> None:
        self._network, self._snapshot, self._tables = network, snapshot, tables
        self._minimum = minimum
        self._losses = ledger_in(snapshot.state.rules)
        self._decided = {decision.leaf: decision for decision in snapshot.decisions}
        followed = {*self._decided, *(leaf for one in executed for _, _, leaf in one.transfers)}
        self._paying: dict[ledger.Key, list[ledger.PendingTransfer]] = {}
        for transfer in (one for one in self._losses.pending if one.leaf in followed):
            for debtor in {key for key, amount in transfer.entries if amount < 0}:
                self._paying.setdefault(debtor, []).append(transfer)

    def follow(self, auction: FollowedAuction) -> AuctionStage:
        """Note the transfers that were decided since an execution, and return its stage."""
        spec, tables = self._network.chain(ChainId(auction.chain)), self._tables
        made = {
            leaf: chain
            for chain, vault, leaf in auction.transfers
            if chain in tables and leaf_used(tables[ChainId(chain)], vault, leaf)
        }
        known = {leaf for _, _, leaf in auction.transfers}
        paying = self._paying.get((spec.id, spec.contract("Perps") or b"", auction.account), ())
        transfers = tuple(
            (int(transfer.chain), transfer.contract, transfer.leaf)
            for transfer in paying
            if transfer.leaf in known or (transfer.leaf in self._decided and not made)
        )
        auction.transfers = transfers
        for chain in (*made.values(), *(chain for chain, _, _ in transfers))[:1]:
            auction.payment_chain = chain
        if auction.effect is not None:
            new = (leaf for _, _, leaf in transfers if leaf not in known)
            auction.effect.payments += filter(None, (self._payment(auction, at) for at in new))
            for payment in auction.effect.payments:
                payment.is_made |= payment.leaf in made
        if transfers or not (made or spec.id in tables):
            return AuctionStage.EXECUTED
        if made:
            return AuctionStage.PAID
        due = unsettled(spec, tables[spec.id], self._losses, {auction.account})
        if -due.get(auction.account, 0) >= self._minimum:
            return AuctionStage.EXECUTED
        if known:
            return AuctionStage.PAID
        return AuctionStage.UNKNOWN if auction.has_gap else AuctionStage.SETTLED

    def _payment(self, auction: FollowedAuction, leaf: bytes) -> LossPayment | None:
        """Return a new transfer, unless the insurance fund pays it."""
        decision = self._decided[leaf]
        transfer = fields_of(decision, TransferFields)
        if transfer.account != auction.account:
            return None
        paid = decision.chain, transfer.token, transfer.amount
        return LossPayment(
            leaf, decision.chain, payment_value(self._network, self._snapshot, *paid)
        )
