"""Batch signing under derived keys in one process, including silent and Byzantine members."""

from collections.abc import Callable

import msgpack
import pytest
from coincurve import PublicKeyXOnly

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.frost.batch import (
    MAX_DIGESTS,
    TIMEOUT_S,
    BatchSigner,
    Effect,
    Refused,
    Send,
    Signed,
    SigningItem,
    SigningJob,
)
from p2p.frost.batch_messages import BatchMessage, Offer, ShareRequest, Shares, decode, encode
from p2p.frost.tweak import tweaked_group
from tests.support.signing.keys import deal, seeded

Change = Callable[[BatchMessage], BatchMessage | None]


class Members:
    """Every member's batch signer, with in-order message delivery."""

    def __init__(self, min_signers: int, max_signers: int) -> None:
        self.group, shares = deal(min_signers, max_signers)
        self.all = [
            BatchSigner(shares[i], 1, seeded(("member", i))) for i in self.group.identifiers
        ]
        self.change: dict[int, Change] = {}
        self.sent: list[BatchMessage] = []
        self.refused: list[Refused] = []

    def job(self, count: int, seed: int = 0) -> SigningJob:
        draw = seeded(("job", seed))
        order = self.group.suite.group.order
        tweaks = [int.from_bytes(draw(32), "big") % order for _ in range(2 * count)]
        items = [SigningItem(draw(32), (tweaks[2 * at], tweaks[2 * at + 1])) for at in range(count)]
        return SigningJob(draw(32), tuple(items))

    def play(self, member: int, effects: tuple[Effect, ...], now: Instant) -> Signed | None:
        """Deliver messages until none is pending, and return the signatures, if any."""
        queue, done = [(member, pending) for pending in effects], None
        while queue:
            sender, effect = queue.pop(0)
            match effect:
                case Signed():
                    done = effect
                case Refused():
                    self.refused.append(effect)
                case Send(to, message):
                    change = self.change.get(sender)
                    delivered = message if change is None else change(message)
                    if delivered is not None:
                        self.sent.append(delivered)
                        replies = self.all[to].receive(sender, decode(encode(delivered)), now)
                        queue += [(to, pending) for pending in replies]
        return done

    def check(self, job: SigningJob, done: Signed) -> None:
        assert done.name == job.name
        for item, signature in zip(job.items, done.signatures, strict=True):
            key = tweaked_group(self.group, item.tweaks).x_only
            assert PublicKeyXOnly(key).verify(signature, item.digest)


@pytest.mark.parametrize(("early", "messages"), [(True, 2 + 2), (False, 3 + 3 + 2 + 2)])
def test_a_full_batch_takes_as_many_messages_as_one_digest(early: bool, messages: int) -> None:
    """Signing takes two round trips, or one if nonces were offered in advance."""
    counts = []
    for size in (1, MAX_DIGESTS):
        members = Members(3, 4)
        job = members.job(size)
        for signer in members.all:
            signer.allow(job)
        for at, signer in enumerate(members.all if early else ()):
            members.play(at, signer.offer(0, job.name), Instant(0.0))
        members.sent.clear()
        done = members.play(0, members.all[0].coordinate(Instant(0.0), job.name), Instant(0.0))
        assert done is not None
        members.check(job, done)
        counts.append(len(members.sent))
    assert counts == [messages, messages]


def test_nonces_of_restarted_members_are_requested_again() -> None:
    members = Members(3, 4)
    job = members.job(2)
    for signer in members.all:
        signer.allow(job)
    for at in (1, 2):
        members.play(at, members.all[at].offer(0, job.name), Instant(0.0))
        members.all[at].retain(())  # a restart: the nonces are gone
        members.all[at].allow(job)
    now = Instant(0.0)
    assert members.play(0, members.all[0].coordinate(now, job.name), now) is None
    now = Instant(TIMEOUT_S)
    done = members.play(0, members.all[0].tick(now), now)
    assert done is not None
    members.check(job, done)


def test_a_member_signs_only_jobs_it_has_approved() -> None:
    members = Members(3, 4)
    job, other = members.job(2), members.job(2, seed=1)
    for signer in members.all[:2]:
        signer.allow(job)
    now = Instant(0.0)
    assert members.play(0, members.all[0].coordinate(now, job.name), now) is None
    assert members.all[0].coordinate(now, other.name) == ()
    # a different digest under the same job name gives invalid shares that identify the sender
    members.all[2].allow(SigningJob(job.name, other.items))
    assert members.play(0, members.all[0].tick(Instant(TIMEOUT_S)), Instant(TIMEOUT_S)) is None
    assert Refused(2, Reason.BAD_SHARE) in members.refused
    members.all[3].allow(job)
    now = Instant(60.0)
    done = members.play(0, members.all[0].tick(now), now)
    assert done is not None
    members.check(job, done)


@pytest.mark.parametrize("fault", ["silent", "silent after offering", "lies", "short"])
def test_a_bad_member_costs_one_attempt(fault: str) -> None:
    members = Members(3, 4)
    job = members.job(3)

    def bad(message: BatchMessage) -> BatchMessage | None:
        match fault, message:
            case "silent", _:
                return None
            case "silent after offering", Shares():
                return None
            case "lies", Shares(epoch, name, attempt, z):
                return Shares(epoch, name, attempt, (*z[:-1], z[-1] ^ 1))
            case "short", Offer(epoch, name, attempt, points):
                return Offer(epoch, name, attempt, points[:-1])
        return message

    members.change[1] = bad
    for signer in members.all:
        signer.allow(job)
    now, done = Instant(0.0), None
    effects = members.all[0].coordinate(now, job.name)
    for _ in range(2):
        done = members.play(0, effects, now) or done
        if done is None:
            now = Instant(now + TIMEOUT_S)
            effects = members.all[0].tick(now)
    assert done is not None
    members.check(job, done)


def test_a_nonce_is_used_for_only_one_share() -> None:
    members = Members(3, 4)
    job = members.job(1)
    for member in members.all:
        member.allow(job)
    assert members.play(0, members.all[0].coordinate(Instant(0.0), job.name), Instant(0.0))
    call = next(message for message in members.sent if isinstance(message, ShareRequest))
    for signer in (1, 2):
        (again,) = members.all[signer].receive(0, call, Instant(0.0))
        assert again == Refused(0, Reason.SPENT_NONCE, "attempt 1")


def test_malformed_frames_are_rejected() -> None:
    members = Members(3, 4)
    job = members.job(2)
    for signer in members.all:
        signer.allow(job)
    members.play(0, members.all[0].coordinate(Instant(0.0), job.name), Instant(0.0))
    for message in members.sent:
        raw = encode(message)
        assert decode(raw) == message
        for bad in (raw[:-1], raw + b"\0", b"", b"\xc0", raw.replace(b"\x01", b"\x07", 1)):
            with pytest.raises(RemoteFault):
                decode(bad)


NAME = b"\x07" * 32


@pytest.mark.parametrize(
    "fields",
    [
        [1, 1, 1, list(NAME), 1],
        [1, 1, 1, "7" * 32, 1],
        [1, 1, 1, NAME, 1.0],
        [1, 3, 1, NAME, 1, [[1.0, b""], [2.0, b""], [3.0, b""]]],
        [1, 3, 1, NAME, 1, [[True, b""], [2, b""], [3, b""]]],
        [1, 3, 1, NAME, 1, [["1", b""], ["2", b""], ["3", b""]]],
    ],
)
def test_fields_of_the_wrong_type_are_rejected(fields: list[object]) -> None:
    with pytest.raises(RemoteFault):
        decode(msgpack.packb(fields))
