"""Hold the agreed state of the payout rule, and make its transfers."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from keeper.common.formulas.rewards import consistency
from keeper.common.storage.codec import BigInt, Codec, Inline, OmitDefault
from keeper.common.units import ChainId
from keeper.contracts.leaves import TRANSFER_LEAF
from keeper.snapshot import clock
from keeper.snapshot.competition.reward_shares import (
    Entitlements,
    RewardShare,
)
from keeper.snapshot.competition.track_records import (
    EMPTY_RECORD,
    TrackRecord,
)
from keeper.snapshot.decisions import Context, Decision

PAYOUT_STATE = "payout"
"""Its key in the agreed state."""
RESERVE_PERIODS = 7
"""The protocol account keeps this many times the last period's new refunds, by default a week's.
Only auctions fund it, but members relay every day. It is well below the 20 refunds that a transfer
must be worth, so the payouts' own transfers do not sustain a reserve."""


@dataclass(frozen=True, slots=True)
class PayoutState:
    """The rule's state.

    Args:
        epoch: that of the last view.
        views_by_seat: only in stored states, where migration.py turns it into `views`.
        window: the last period that was paid for.
        nonce: the number of the next payment.
        refunded: keeper → µUSD of gas refunded over all time, sorted.
        track_records: keepers' records from chains whose tables drop old events; other chains keep
            them.
        views: present or former member → its views since the last payment.
        gas: µUSD of all refunds that were earned up to the last payout.
        waiting: the shares that have no transfer yet, in the order of service.
        sent: the shares in flight or in a vault's queue, by the leaf of their transfer.
    """

    epoch: int = 0
    views_by_seat: tuple[int, ...] = ()
    window: int = 0
    nonce: int = 0
    refunded: tuple[tuple[bytes, BigInt], ...] = ()
    track_records: OmitDefault[Mapping[bytes, Inline[TrackRecord]]] = field(default_factory=dict)
    views: OmitDefault[Mapping[bytes, int]] = field(default_factory=dict)
    gas: OmitDefault[BigInt] = 0
    waiting: OmitDefault[tuple[RewardShare, ...]] = ()
    sent: OmitDefault[Mapping[bytes, RewardShare]] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _CODEC.encode(self)


_CODEC = Codec[PayoutState](PayoutState)


def decode_payouts(state: bytes) -> PayoutState:
    """Decode the rule's state. Empty bytes are the state before the first view."""
    return _CODEC.decode(state) if state else PayoutState()


def payouts_in(states: Mapping[str, bytes]) -> PayoutState:
    """Return the payout rule's state among a snapshot's rule states."""
    return decode_payouts(states.get(PAYOUT_STATE, b""))


def refunds_owed(payouts: PayoutState, keeper: bytes) -> int:
    """Return the µUSD of a keeper's gas refunds that the rule's state has not decided to pay."""
    due = payouts.track_records.get(keeper, EMPTY_RECORD).gas
    return max(0, due - dict(payouts.refunded).get(keeper, 0))


def entitlements(state: PayoutState, records: Mapping[bytes, TrackRecord]) -> Entitlements:
    """Return the weights and debts of the next payout."""
    refunded, rows = dict(state.refunded), sorted(records.items())
    return Entitlements(
        state.views,
        {keeper: consistency(record.executed, record.missed) for keeper, record in rows},
        {keeper: max(0, record.gas - refunded.get(keeper, 0)) for keeper, record in rows},
        RESERVE_PERIODS * max(0, sum(record.gas for _, record in rows) - state.gas),
    )


def reward_transfer(
    context: Context,
    place: tuple[ChainId, bytes, bytes],
    source: bytes,
    to: bytes,
    amount: int,
    nonce: int,
) -> Decision:
    """Return a payment of the token at `place`: a chain, a vault and the token's address."""
    chain, vault, token = place
    expiry = clock.expiry_after(context, chain, context.parameters.clearing.transfer_blocks)
    return context.decide(
        TRANSFER_LEAF,
        chain,
        vault,
        key=b"payout" + nonce.to_bytes(8, "big"),
        fields=(source, to, token, amount, nonce, expiry),
        expiry=expiry,
    )
