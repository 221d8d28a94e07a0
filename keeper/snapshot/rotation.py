"""Who sits in the next committee: called by the agreed state, sealed by this one, closed for good.

    bonds at the cut ─▶ others than now? ─ same for settle_ticks ─▶ called ─▶ their ceremony
        f + 1 members name one key ─▶ CommitteeChange leaf per chain ─▶ timelock ─▶ activate
        installed on every chain at the cut ─▶ closed: the snapshot the next epoch starts from

    not done within ceremony_ticks: who was missing is barred for a while, and others are called
    rules announced, their date past ─▶ a committee of those whose release has them, if it is enough
    key stolen ─▶ Revocation leaf per chain; the same members, or whom the bonds call, make another

A change is never more than agreement can bear: a quorum of the old members stays, and the new
ones are no more than the faults that the new committee tolerates. So a key that f + 1 old members
name was made by an honest keeper in front of all n, and a wave of newcomers takes nothing over.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

from keeper.common.codec import Codec, Later, Word
from keeper.common.hashing import abi_hash
from keeper.contracts.leaves import COMMITTEE_CHANGE, REVOCATION
from keeper.contracts.records.committee import (
    bonded,
    committee_of,
    one_a_peer,
    pending,
    registered_as,
    revoked,
)
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot import clock, governance
from keeper.snapshot.bitcoin import has_unmoved_coins
from keeper.snapshot.bounds import room
from keeper.snapshot.decisions import Context, Decision, DecisionRule
from keeper.snapshot.seats import seat_price
from keeper.snapshot.state import SnapshotState
from p2p.consensus.quorum import faults, quorum
from p2p.types import Committee, Member

NAME = "committee"
KIND = COMMITTEE_CHANGE.name
MAX_BARRED = 64
CHANGE_BLOCKS = 60
"""Blocks a sealed change has to reach its chain before it is sealed again."""
MAX_PER_VIEW = 16
"""Revocations and committee changes in one view; further chains get theirs in the next view."""
COIN_WAIT_S = 7 * 86_400
"""How long after the start of an epoch a rotation waits for coins to move to the epoch's key."""
NO_EXPIRY = 2**64 - 1
"""The old key's end: as late as the chain's own grace allows."""


@dataclass(frozen=True, slots=True)
class Rotation:
    """This rule's state.

    Args:
        epoch: the committee it is about.
        since: first tick of this epoch.
        called: members of the next committee by address; empty while nobody is wanted.
        begins: tick in which their ceremony begins, if the bonds stay as they are until then.
        group_key: x coordinate of the key they made; 0 while it is not agreed.
        barred: (address, tick) pairs by address: not to be called before that tick.
        closed: every chain has installed the next epoch.
        rule_set: number of the rules of the committee called; 1 while nobody is.
        ready: members whose release has the rules that are announced, by address.
        stolen: epochs, this one or that before, whose group key somebody else has.
    """

    epoch: int
    since: int
    called: tuple[Member, ...] = ()
    begins: int = 0
    group_key: Word = 0
    barred: tuple[tuple[bytes, int], ...] = ()
    closed: bool = False
    rule_set: Later[int] = 1
    ready: Later[tuple[bytes, ...]] = ()
    stolen: Later[tuple[int, ...]] = ()

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _CODEC.encode(self)

    def next_committee(self, network: NetworkSpec) -> Committee:
        """Return the committee called."""
        return committee_of(network, self.epoch + 1, self.called, self.rule_set)

    def in_ceremony(self, tick: int) -> bool:
        """Return whether those called are to generate their key now."""
        return bool(self.called) and not self.closed and tick >= self.begins


_CODEC = Codec[Rotation](Rotation)


@lru_cache(maxsize=8)
def decode(state: bytes) -> Rotation | None:
    """Return what `encode` wrote, or None before the first view."""
    if not state:
        return None
    return _CODEC.decode(state) if state else None


def of_book(book: SnapshotState) -> Rotation | None:
    """Return the rotation that a book holds."""
    return decode(book.rules.get(NAME, b""))


def is_closed(epoch: int, book: SnapshotState) -> bool:
    """Return whether a snapshot of an epoch with this book is its last."""
    state = of_book(book)
    return state is not None and state.closed and state.epoch == epoch


@dataclass(frozen=True, slots=True)
class CommitteeRule(DecisionRule):
    """Decides who is called, with which key, and when the epoch is over."""

    name: str = NAME

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the next state and the changes to bring in this view."""
        now = decode(state)
        if now is None or now.epoch != context.epoch:
            before = now or Rotation(context.epoch, context.tick)
            now = Rotation(context.epoch, context.tick, barred=before.barred, stolen=before.stolen)
        shown = {given.epoch for given in context.forgery.found} | set(now.stolen)
        stolen = tuple(sorted(epoch for epoch in shown if epoch >= context.epoch - 1))
        now = replace(now, stolen=stolen)
        if registered_as(context.network, context.tables, context.epoch + 1) is not None:
            return replace(now, closed=True).encode(), ()
        if not now.group_key:
            now = _call(context, now)
        decisions = _revocations(context, now) + (_changes(context, now) if now.group_key else ())
        if context.rule_set >= 2:
            decisions = decisions[:MAX_PER_VIEW]
        return now.encode(), tuple(sorted(decisions, key=lambda decision: decision.order))


def _call(context: Context, now: Rotation) -> Rotation:
    """Return the state after one more view in which no key is agreed yet."""
    if not now.in_ceremony(context.tick):
        return _settle(context, now)
    committee = now.next_committee(context.network)
    key = _named_key(context, committee)
    if key:
        return replace(now, group_key=key)
    rules = context.parameters.rotation
    if context.tick < now.begins + rules.ceremony_ticks:
        return now
    until = context.tick + rules.barred_ticks
    barred = dict(now.barred) | dict.fromkeys(_missing(context, committee), until)
    longest = sorted(barred.items(), key=lambda one: (-one[1], one[0]))[:MAX_BARRED]
    return replace(now, called=(), begins=0, rule_set=1, barred=tuple(sorted(longest)))


def _settle(context: Context, now: Rotation) -> Rotation:
    barred = tuple(bar for bar in now.barred if bar[1] > context.tick)
    rules = context.parameters.rotation
    ready, due = _ready(context, now)
    now = replace(now, barred=barred, ready=ready)
    early = context.tick < now.since + rules.epoch_ticks or _coins_must_move(context, now)
    early = early and context.epoch not in now.stolen
    wanted, rule_set = ((), 1) if early else _wanted(context, now, due)
    if (wanted, rule_set) == (now.called, now.rule_set):
        return now
    begins = context.tick + rules.settle_ticks
    return replace(now, called=wanted, begins=begins, rule_set=rule_set)


def _coins_must_move(context: Context, now: Rotation) -> bool:
    """Return whether another rotation would strand coins that are still under the previous key."""
    if context.rule_set < 2 or not context.network.has_coins:
        return False
    began_s = (context.network.genesis_time_ms + now.since * context.network.tick_ms) // 1000
    return context.now_ms // 1000 < began_s + COIN_WAIT_S and has_unmoved_coins(context, began_s)


def _wanted(context: Context, now: Rotation, due: bool) -> tuple[tuple[Member, ...], int]:
    """Return whom the bonds call, and the rules that they will decide by.

    These are the next ones where they are due and those that have them are enough.
    """
    barred = frozenset(address for address, _ in now.barred)
    if due:
        lacking = frozenset(context.members).difference(now.ready)
        wanted = next_members(context, barred | lacking, now.called, renew=True)
        if wanted:
            return wanted, context.rule_set + 1
    wanted = next_members(context, barred, now.called, renew=context.epoch in now.stolen)
    return wanted, context.rule_set if wanted else 1


def _revocations(context: Context, now: Rotation) -> tuple[Decision, ...]:
    """Return what ends the seals of stolen keys, for every chain that takes them."""
    flying = {decision.key for decision in context.outstanding if decision.kind == REVOCATION.name}
    made = []
    for epoch in now.stolen:
        for spec, table in context.seen_chains():
            contract = spec.contract("Committee")
            key = spec.id.to_bytes(8, "big") + epoch.to_bytes(4, "big")
            if contract is None or epoch in revoked(spec, table) or key in flying:
                continue
            until = clock.errand(context, spec.id, CHANGE_BLOCKS)
            made.append(context.decide(REVOCATION, spec.id, contract, key, (epoch,), until))
    return tuple(made[: room(context, REVOCATION.name, len(made))])


def _ready(context: Context, now: Rotation) -> tuple[tuple[bytes, ...], bool]:
    """Return the members that have the announced rules, and whether these are due."""
    news = governance.decode(context.governed)
    if not news.follows(context.rule_set):
        return (), False
    said = {
        observation.address: observation.body.rule_set >= news.rule_set
        for observation in context.observed
    }
    ready = {member for member in now.ready if said.get(member, True)} | {
        k for k, has in said.items() if has
    }
    return tuple(sorted(ready)), context.now_ms >= news.due * 1000


def next_members(
    context: Context,
    barred: frozenset[bytes],
    called: Sequence[Member] = (),
    *,
    renew: bool = False,
) -> tuple[Member, ...]:
    """Return the committee that the bonds at the cut ask for; empty when it is the present one.

    Args:
        context: the view decided.
        barred: keepers not to be seated.
        called: who is called already, with the peer ids of that time: neither a larger bond nor
            another peer id takes these seats any more. Else rivals, or a single keeper that names
            the peers of others in turn, could keep everybody from being seated.
        renew: the present one is called, too, if it is asked for.
    """
    network, old = context.network, context.members
    if network.hub not in context.tables:
        return ()
    kept = {member.address: member.peer_id for member in called}
    bonds = bonded(network, context.tables)
    price = seat_price([bonds[member][0] for member in old if member in bonds], context.rule_set)
    free = {
        keeper: (stake, kept.get(keeper, peer))
        for keeper, (stake, peer) in bonds.items()
        if keeper not in barred and (stake >= price or keeper in old or keeper in kept)
    }
    found = one_a_peer(free, kept, old)

    def rank(keeper: bytes) -> tuple[bool, int, bool, bytes]:
        return (keeper not in kept, -found[keeper][0], keeper not in old, keeper)

    staying = [keeper for keeper in old if keeper in found]
    newcomers = sorted((keeper for keeper in found if keeper not in old), key=rank)
    # fewer seats than can be taken away at once are reached epoch by epoch
    most = max(context.parameters.rotation.seats, network.committee_size, quorum(len(old)))
    for joining in range(len(newcomers), -1, -1):
        seats = sorted([*staying, *newcomers[:joining]], key=rank)[:most]
        if len(seats) >= network.committee_size and _bearable(old, seats):
            chosen = sorted(seats)
            same = chosen == sorted(old)
            return (
                ()
                if same and not renew
                else tuple(Member(keeper, found[keeper][1]) for keeper in chosen)
            )
    return ()


def _bearable(old: Sequence[bytes], seats: Sequence[bytes]) -> bool:
    """Return whether a quorum stays and the newcomers could all be liars."""
    staying = len(set(old) & set(seats))
    return staying >= quorum(len(old)) and len(seats) - staying <= faults(len(seats))


def _named_key(context: Context, committee: Committee) -> int:
    """Return the key that f + 1 members say was generated, or 0."""
    named = Counter(
        observation.body.next_key.group_key
        for observation in context.observed
        if observation.body.next_key is not None
        and observation.body.next_key.config == committee.config
    )
    del named[0]
    return max((key for key, count in named.items() if count > context.faults), default=0)


def _missing(context: Context, committee: Committee) -> tuple[bytes, ...]:
    """Return whom to blame for a ceremony that took too long.

    Those that f + 1 members miss; if there are none, the newcomer missed most: the present members
    did without it until now. From rule set 2 on, a member that takes part in consensus is not
    blamed if a newcomer is missing too: the fault may be the link between the two.
    """
    called = {member.address for member in committee.members}
    missed = Counter(
        address
        for observation in context.observed
        if observation.body.next_key is not None
        and observation.body.next_key.config == committee.config
        for address in observation.body.next_key.absent
        if address in called
    )
    by_many = tuple(sorted(one for one, count in missed.items() if count > context.faults))
    if context.rule_set >= 2 and set(by_many) - set(context.members):
        voting = {observation.address for observation in context.observed}
        return tuple(one for one in by_many if one not in voting)
    if by_many:
        return by_many
    newcomers = sorted(called - set(context.members), key=lambda one: (-missed[one], one))
    return tuple(newcomers[:1])


def _changes(context: Context, now: Rotation) -> tuple[Decision, ...]:
    """Return the change of committee for every chain that has not heard of it."""
    flying = {decision.chain for decision in context.outstanding if decision.kind == KIND}
    made = []
    for spec in context.network.chains:
        contract = spec.contract("Committee")
        if contract is None or spec.id not in context.cut or spec.id in flying:
            continue
        proposed = pending(spec, context.tables[spec.id], context.epoch + 1)
        if proposed is None or proposed.group_key != now.group_key:
            made.append(_change(context, spec, contract, now))
    most = room(context, KIND, len(made))
    return tuple(sorted(made, key=lambda decision: decision.order)[:most])


def _change(context: Context, spec: ChainSpec, contract: bytes, now: Rotation) -> Decision:
    committee = now.next_committee(context.network)
    addresses = ["0x" + member.address.hex() for member in now.called]
    members_hash = abi_hash(("address[]",), (addresses,))
    fields = (context.epoch + 1, now.group_key, committee.config, members_hash, NO_EXPIRY)
    return context.decide(
        COMMITTEE_CHANGE,
        spec.id,
        contract,
        key=spec.id.to_bytes(8, "big"),
        fields=fields,
        expiry=clock.errand(context, spec.id, CHANGE_BLOCKS),
    )
