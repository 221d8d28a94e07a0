"""Threshold signing of decision roots on virtual time, with loss, faulty members and restarts."""

import dataclasses
import random
from collections.abc import Sequence
from typing import Any

import coincurve
import pytest

from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.frost import signer
from p2p.frost.messages import (
    Nonces,
    Seal,
    Share,
    SigningMessage,
    SigningRefusal,
    SignRequest,
    WantNonces,
)
from p2p.frost.nonces import MAX_PRECOMPUTED_NONCES
from p2p.frost.signer import SigningTiming, seal_digest
from p2p.frost.suite import Identifier
from tests.support.signing.net import NETWORK, Net

ROOT = b"\x0a" * 32
SIZES = [(3, 4), (4, 5), (5, 7), (11, 16)]


def started(t: int, n: int, **options: Any) -> Net:
    net = Net(t, n, **options)
    net.run(0.5)
    return net


def finalize(net: Net, view: int, then_s: float) -> None:
    net.final(view, ROOT)
    net.run(net.now + then_s)


def check_all_sealed(net: Net, views: Sequence[int], root: bytes = ROOT) -> None:
    for member in range(net.max_signers):
        if member in net.down:
            continue
        seals = net.sealed(member)
        assert sorted(seals) == sorted(views), f"member {member}, seed {net.seed}"
        for view, seal in seals.items():
            digest = seal_digest(NETWORK, 1, view, root)
            key = coincurve.PublicKeyXOnly(net.group.x_only)
            assert key.verify(seal.signature.bip340(), digest)


def shares_by_nonce(net: Net) -> None:
    """Assert that no published nonce was used for two different signature shares."""
    requests: dict[tuple[int, int, int, int], SignRequest] = {}
    spent: dict[tuple[int, int, int], int] = {}
    for sender, receiver, message in net.sent:
        if isinstance(message, SignRequest):
            requests[receiver, sender, message.view, message.attempt] = message
        if isinstance(message, Share):
            request = requests[sender, receiver, message.view, message.attempt]
            own = [e for e in request.entries if e.commitments.identifier == sender + 1]
            key = (sender, own[0].handle.boot, own[0].handle.counter)
            assert spent.setdefault(key, message.z) == message.z


@pytest.mark.parametrize(("t", "n"), SIZES)
def test_a_signature_takes_one_round_trip(t: int, n: int) -> None:
    net = Net(t, n, through_bytes=True, delay=(0.05, 0.05))
    net.run(1.0)
    net.final(1, ROOT)
    net.run(1.101)
    assert 1 in net.sealed(net.leaders(1)[0])
    net.run(1.151)
    check_all_sealed(net, [1])
    requests = [m for _, _, m in net.sent if isinstance(m, SignRequest)]
    assert {m.attempt for m in requests} == {0}


@pytest.mark.parametrize(("t", "n"), SIZES)
def test_each_member_asks_every_other_for_a_share_within_two_rounds(t: int, n: int) -> None:
    net = started(t, n)
    for view in range(n, 3 * n):
        finalize(net, view, 0.5)
    asked = {(sender, to) for sender, to, message in net.sent if isinstance(message, SignRequest)}
    assert asked == {(one, other) for one in range(n) for other in range(n) if one != other}


def test_many_views_by_rotating_leaders() -> None:
    net = started(5, 7)
    for view in range(1, 60):
        finalize(net, view, 0.2)
    check_all_sealed(net, list(range(1, 60)))
    shares_by_nonce(net)


@pytest.mark.parametrize("seed", range(12))
def test_loss_delay_and_late_finality(seed: int) -> None:
    chance = random.Random(seed)

    def lossy(sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
        return () if chance.random() < 0.2 else (message,) * chance.choice((1, 1, 2))

    net = started(3, 4, seed=seed, filter=lossy, delay=(0.01, 0.4))
    for view in range(1, 6):
        for member in chance.sample(range(4), 4):
            net.final(view, ROOT, [member])
            net.run(net.now + 0.1)
    net.run(net.now + 120)
    for member in range(4):
        seals = net.sealed(member)
        lost = set(range(1, 6)) - set(seals)
        assert not lost, f"seed {seed}: member {member} lacks {lost}"
    shares_by_nonce(net)


@pytest.mark.parametrize("seed", range(4))
def test_lost_messages_are_requested_again_while_a_member_is_down(seed: int) -> None:
    chance = random.Random(seed)

    def lossy(sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
        return () if chance.random() < 0.2 else (message,)

    net = started(3, 4, seed=seed, filter=lossy, delay=(0.01, 0.4), down={3})
    for view in range(1, 6):
        finalize(net, view, 0.4)
    net.run(net.now + 120)
    check_all_sealed(net, range(1, 6))


@pytest.mark.parametrize(("t", "n"), SIZES)
def test_silent_members_up_to_n_minus_t(t: int, n: int) -> None:
    net = started(t, n, down=set(range(n - t)))
    for view in range(1, 4):
        finalize(net, view, 40)
    check_all_sealed(net, [1, 2, 3])


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("t", "n"), [(3, 4), (5, 7), (11, 16)])
@pytest.mark.slow
def test_attempts_are_bounded_with_silent_late_and_lying_signers(t: int, n: int, seed: int) -> None:
    chance = random.Random(seed)
    bad = chance.sample(range(1, n), n - t)
    faults = {member: chance.choice(("silent", "byzantine", "late", "refuser")) for member in bad}

    def wire(sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
        fault = faults.get(sender)
        if not isinstance(message, Share) or fault is None:
            return (message,)
        if fault == "byzantine":
            return (dataclasses.replace(message, z=message.z ^ 1),)
        if fault == "refuser":
            return (SigningRefusal(message.epoch, message.view, message.attempt, message.fresh),)
        return () if fault == "silent" else (message,)

    net = started(t, n, seed=seed, filter=wire, timing=SigningTiming(fallback_s=1000.0))
    net.slow = {member: 2.0 for member, fault in faults.items() if fault == "late"}
    finalize(net, n, 60)
    check_all_sealed(net, [n])
    requests = [(r, m) for _, r, m in net.sent if isinstance(m, SignRequest)]
    assert len({m.attempt for _, m in requests}) <= n - t + 1
    blamed = {e.member for e in net.refusals(0) if e.reason is Reason.BAD_SHARE}
    assert blamed <= {member for member, fault in faults.items() if fault == "byzantine"}
    shares_by_nonce(net)


def test_the_sender_of_an_invalid_share_is_blamed_and_excluded() -> None:
    def lie(sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
        if sender == 2 and isinstance(message, Share):
            return (dataclasses.replace(message, z=message.z ^ 1),)
        return (message,)

    net = started(5, 7, filter=lie)
    finalize(net, 1, 1)
    check_all_sealed(net, [1])
    requests = [m for s, _, m in net.sent if s == 1 and isinstance(m, SignRequest)]
    assert {m.attempt for m in requests} == {0, 1}
    assert signer.ShareRefused(2, Reason.BAD_SHARE) in net.refusals(1)
    assert len([e for e in net.refusals(1) if e.reason is Reason.BAD_SHARE]) == 1


def seal_times(net: Net, views: range, leader: int) -> list[float]:
    """Finalize views in order and return the signing latency of those led by `leader`."""
    waited = []
    for view in views:
        began = net.now
        net.final(view, ROOT)
        while view not in net.sealed(0):
            net.run(net.now + 0.05)
            assert net.now < began + 20
        if net.leaders(view)[0] == leader:
            waited.append(net.now - began)
        net.run(net.now + 0.3)
    return waited


class Stingy(signer.SealSigner):
    """Negative control: refuses nonces once enough are outstanding, as an older release did."""

    def _on_nonce_request(self, member: int) -> list[signer.Effect]:
        if self._pool.available(Identifier(member + 1)) >= MAX_PRECOMPUTED_NONCES:
            return [signer.ShareRefused(member, Reason.RATE_LIMITED)]
        return super()._on_nonce_request(member)


@pytest.mark.parametrize("kind", [signer.SealSigner, Stingy])
@pytest.mark.slow
def test_repeated_leader_restarts_do_not_slow_signing(
    kind: type[signer.SealSigner],
) -> None:
    net = started(3, 4, seed=1, kind=kind)
    for life in range(2, 13):
        net.boot(2, life)
        net.run(net.now + 0.5)
        waited = seal_times(net, range(8 * life, 8 * life + 8), leader=2)
    refused = [e for member in (0, 1, 3) for e in net.refusals(member) if e.member == 2]
    if kind is Stingy:
        assert min(waited) > 1.0, "the next leader had to take over"
    else:
        assert max(waited) <= 0.25
        assert refused == []


def test_signing_latency_recovers_after_nonce_messages_were_lost() -> None:
    lossy = True

    def wire(_sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
        return () if lossy and receiver == 2 and isinstance(message, Nonces) else (message,)

    net = Net(3, 4, seed=2, filter=wire)
    seal_times(net, range(1, 41), leader=2)
    lossy = False
    seal_times(net, range(41, 49), leader=2)
    assert max(seal_times(net, range(49, 89), leader=2)) <= 0.25


def test_nonce_requests_are_rate_limited_only_briefly() -> None:
    net = Net(3, 4)
    net.run(1.0)
    asked, now = net.signers[0], Instant(net.now)
    answers = [asked.receive(2, WantNonces(1), now) for _ in range(100)]
    offers = [effects for effects in answers if isinstance(effects[0], signer.Send)]
    assert len(offers) == signer.NONCE_REQUEST_BURST
    (again,) = asked.receive(2, WantNonces(1), Instant(now + 1))
    assert isinstance(again, signer.Send)


def test_a_dead_leader_is_replaced_by_the_next() -> None:
    net = started(3, 4, down={1})
    finalize(net, 1, 0.9)
    assert not net.sealed(0)
    net.run(net.now + 2.0)
    check_all_sealed(net, [1])


def test_a_restarted_signer_gives_no_share_for_earlier_nonces() -> None:
    net = started(3, 4)
    net.boot(2, 2)
    finalize(net, 1, 10)
    check_all_sealed(net, [1])
    spent = [m for s, _, m in net.sent if s == 2 and isinstance(m, Share)]
    assert all(message.fresh.boot == 2 for message in spent)


def test_a_request_for_another_root_is_refused_and_reported() -> None:
    def lie(sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
        if sender == 1 and isinstance(message, SignRequest):
            return (dataclasses.replace(message, root=b"\x0b" * 32),)
        return (message,)

    net = started(3, 4, filter=lie)
    finalize(net, 1, 10)
    check_all_sealed(net, [1])
    assert any(e.member == 1 and e.reason is Reason.OTHER_ROOT for e in net.refusals(2))


def test_a_lock_from_before_a_restart_forbids_signing_another_digest() -> None:
    net = Net(3, 4)
    net.locks[2, 1] = b"\x01" * 32
    net.boot(2, 2)
    net.run(0.5)
    finalize(net, 1, 10)
    assert not any(s == 2 and isinstance(m, Share) for s, _, m in net.sent)
    check_all_sealed(net, [1])


def test_a_forged_signature_and_a_non_member_are_rejected() -> None:
    net = started(3, 4)
    finalize(net, 1, 1)
    seal = net.sealed(0)[1]
    forged = Seal(1, 2, ROOT, seal.signature)
    assert net.signers[0].receive(1, forged) == (
        signer.ShareRefused(1, Reason.BAD_SIGNATURE, "seal of view 2"),
    )
    assert net.signers[0].receive(9, forged)[0] == signer.ShareRefused(9, Reason.NOT_A_MEMBER)
    other = dataclasses.replace(forged, epoch=2)
    assert net.signers[0].receive(1, other)[0] == signer.ShareRefused(
        1, Reason.OTHER_EPOCH, "epoch 2"
    )


def test_state_stays_bounded_under_a_flood() -> None:
    net = started(3, 4)
    target = net.signers[0]
    request = next(m for _, _, m in _requests_of(net))
    for view in range(10, 400):
        target.receive(1, dataclasses.replace(request, view=view))
        target.receive(1, Nonces(1, 1, view * 100, ()))
    assert (
        sum(len(requests) for requests in target._early_requests.values())
        <= signer.MAX_EARLY_REQUESTS
    )
    for view in range(2, 300):
        net.final(view, ROOT, [0])
    assert len(target._views) <= signer.VIEW_WINDOW + 1


def _requests_of(net: Net) -> list[tuple[int, int, SignRequest]]:
    finalize(net, 1, 1)
    return [(s, r, m) for s, r, m in net.sent if isinstance(m, SignRequest)]
