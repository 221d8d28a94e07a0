"""The Ethereum light client against a simulated beacon: accepted and refused updates."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from keeper.chain.light_client.beacon import LightClient
from keeper.chain.light_client.bls import BadKey, DecodedKeys
from keeper.chain.light_client.spec import ForbiddenUpdate
from keeper.chain.light_client.ssz import (
    EMPTY_HEADER,
    BadEncoding,
    SyncAggregate,
    Update,
    decode_bootstrap,
    decode_finality_update,
    decode_update,
)
from keeper.chain.light_client.trust import from_bootstrap
from keeper.common.reasons import Reason
from tests.support.chains.light_client import SIZE, BeaconEnv, decode_optimistic_update


@pytest.fixture
def env() -> BeaconEnv:
    beacon = BeaconEnv()
    beacon.grow(30)
    return beacon


@pytest.fixture
def client(env):
    return env.client()


@pytest.mark.slow
def test_a_finalized_header_follows_the_committee_through_three_periods(
    env: BeaconEnv, client
) -> None:
    env.grow(10)
    for period in range(4):
        while env.beacon.spec.period(env.now) == period:
            verdict = client.process(env.update(), env.now)
            assert verdict.reason is None, verdict
            assert client.finalized.beacon.root() == env.final().root or not verdict.finalized
            env.grow(4)
    assert client.period >= 2
    assert client.current.raw == env.beacon.committee(client.period).public.raw


@pytest.mark.slow
def test_the_mainnet_committee_of_512(env: BeaconEnv) -> None:
    big = BeaconEnv(512)
    big.grow(30)
    client = big.client()
    big.grow(8)
    update = decode_update(big.update().encode(), 512)
    assert client.process(update, big.now).finalized
    assert len(update.encode()) > 26_000
    assert client.finalized.execution.raw == big.final().execution.raw


def _accepts(
    client: LightClient, raw: bytes, decode: Callable[[bytes, int], Update], now: int
) -> bool:
    try:
        update = decode(raw, SIZE)
    except BadEncoding:
        return False
    return client.process(update, now).reason is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("encode", "decode"),
    [
        (Update.encode, decode_update),
        (Update.encode_finality, decode_finality_update),
        (Update.encode_optimistic, decode_optimistic_update),
    ],
)
def test_every_flipped_byte_of_an_update_is_refused(
    env: BeaconEnv,
    encode: Callable[[Update], bytes],
    decode: Callable[[bytes, int], Update],
    client,
) -> None:
    env.grow(8)
    raw = encode(env.update())
    before = client.finalized, client.optimistic, client.next, client.best
    for at in range(len(raw)):
        bad = bytearray(raw)
        bad[at] ^= 1 << at % 8
        assert not _accepts(client, bytes(bad), decode, env.now), at
    assert (client.finalized, client.optimistic, client.next, client.best) == before
    for bad_length in (raw[:-1], raw + b"\0", raw[: len(raw) // 2], b""):
        assert not _accepts(client, bad_length, decode, env.now)
    assert _accepts(client, raw, decode, env.now)


@pytest.mark.slow
def test_every_flipped_byte_of_a_bootstrap_is_refused(env: BeaconEnv) -> None:
    root = env.final().root
    bootstrap = env.beacon.bootstrap(root)
    assert bootstrap is not None
    raw = bootstrap.encode()
    spec = env.beacon.spec
    from_bootstrap(spec, root, decode_bootstrap(raw, SIZE))
    for at in range(len(raw)):
        bad = bytearray(raw)
        bad[at] ^= 1 << at % 8
        with pytest.raises((BadEncoding, ForbiddenUpdate)):
            from_bootstrap(spec, root, decode_bootstrap(bytes(bad), SIZE))


def test_low_participation_makes_nothing_final(env: BeaconEnv, client) -> None:
    env.grow(8)
    env.beacon.faults.participation = 65
    before = client.finalized
    verdict = client.process(env.update(), env.now)
    assert verdict.reason is Reason.LOW_PARTICIPATION
    assert "20 of 32" in verdict.detail
    assert verdict.optimistic
    assert client.finalized == before
    env.beacon.faults.participation = 67
    assert client.process(env.update(), env.now).reason is Reason.LOW_PARTICIPATION
    env.beacon.faults.participation = 70
    assert client.process(env.update(), env.now).finalized


def test_an_update_without_signers_is_refused(env: BeaconEnv, client) -> None:
    env.grow(8)
    update = env.update()
    nobody = SyncAggregate((False,) * SIZE, update.aggregate.signature)
    verdict = client.process(replace(update, aggregate=nobody), env.now)
    assert verdict.reason is Reason.LOW_PARTICIPATION


def test_an_equivocation_stops_the_client_for_good(env: BeaconEnv, client) -> None:
    env.grow(8)
    env.beacon.faults.equivocating = True
    first, other = env.update(), env.update()
    assert client.process(first, env.now).finalized
    before = client.finalized
    assert client.process(other, env.now).reason is Reason.EQUIVOCATION
    assert client.equivocation is not None
    assert client.equivocation.first.attested.beacon != client.equivocation.second.attested.beacon
    env.beacon.faults.equivocating = False
    env.grow(16)
    assert client.process(env.update(), env.now).reason is Reason.EQUIVOCATION
    assert client.finalized == before


def test_a_stalled_chain_finalizes_nothing_new_and_its_trust_expires(
    env: BeaconEnv, client
) -> None:
    env.grow(8)
    assert client.process(env.update(), env.now).finalized
    env.beacon.faults.stalled = True
    before = client.finalized
    env.grow(40)
    verdict = client.process(env.update(), env.now)
    assert not verdict.finalized
    assert client.finalized == before
    env.now += env.beacon.spec.trusting_slots
    assert client.process(env.update(), env.now).reason is Reason.TRUST_EXPIRED


def test_an_old_update_is_stale(env: BeaconEnv) -> None:
    env.grow(1)
    old = env.update()
    env.grow(24)
    client = env.client()
    assert client.process(env.update(), env.now).reason is None
    assert client.process(old, env.now).reason is Reason.STALE


def test_a_committee_of_outsiders_is_refused(env: BeaconEnv, client) -> None:
    env.grow(8)
    env.beacon.faults.strangers = True
    verdict = client.process(env.update(), env.now)
    assert verdict.reason is Reason.BAD_SIGNATURE
    assert "committee of period 0" in verdict.detail
    with pytest.raises(ForbiddenUpdate) as refused:
        env.client()
    assert refused.value.reason is Reason.WRONG_COMMITTEE


def test_another_next_committee_is_refused(env: BeaconEnv, client) -> None:
    env.grow(8)
    assert client.process(env.update(), env.now).finalized
    assert client.next is not None
    env.beacon.faults.foreign_next = True
    env.grow(2)
    assert client.process(env.update(), env.now).reason is Reason.WRONG_COMMITTEE


def test_a_bootstrap_of_another_block_or_too_old_is_refused(env: BeaconEnv) -> None:
    root, spec = env.final().root, env.beacon.spec
    bootstrap = env.beacon.bootstrap(root)
    assert bootstrap is not None
    for trusted, now, reason in (
        (bytes(32), env.now, Reason.UNTRUSTED_ROOT),
        (root, env.now + spec.trusting_slots, Reason.TRUST_EXPIRED),
    ):
        with pytest.raises(ForbiddenUpdate) as refused:
            LightClient(spec, from_bootstrap(spec, trusted, bootstrap), now)
        assert refused.value.reason is reason


def test_updates_that_skip_a_period_or_come_from_the_future_are_refused(
    env: BeaconEnv, client
) -> None:
    env.grow(8)
    update = env.update()
    assert client.process(update, update.signature_slot - 1).reason is Reason.TOO_FAR_AHEAD
    env.grow(64)
    assert client.process(env.update(), env.now).reason is Reason.TOO_FAR_AHEAD


def test_headers_and_committees_with_invalid_branches_are_refused(env: BeaconEnv, client) -> None:
    env.grow(8)
    update = env.update()
    wrong = [
        replace(update, next_branch=(bytes(32),) * 6),
        replace(update, finality_branch=(bytes(32),) * 7),
        replace(update, finalized=EMPTY_HEADER),
    ]
    assert {client.process(altered, env.now).reason for altered in wrong} == {Reason.BAD_PROOF}
    late = replace(update, signature_slot=update.attested.beacon.slot)
    assert client.process(late, env.now).reason is Reason.MALFORMED


def test_the_best_update_can_be_forced_only_after_a_whole_period(env: BeaconEnv, client) -> None:
    env.grow(8)
    env.beacon.faults.participation = 50
    update = env.update()
    client.process(update, env.now)
    slot = client.finalized.beacon.slot
    assert not client.force(slot + 64)
    assert client.force(slot + 65)
    assert client.finalized.beacon.slot > slot
    assert not client.force(slot + 1_000)


def test_invalid_bls_keys_are_refused() -> None:
    infinity = b"\xc0" + bytes(47)
    for key in (infinity, bytes(48), b"\xff" * 48):
        with pytest.raises(BadKey):
            DecodedKeys([key])


def test_a_gloas_update_finalizes_a_header_from_before_the_fork() -> None:
    env = BeaconEnv(gloas_epoch=5)
    env.grow(30)
    client = env.client()
    env.grow(12)
    raw = env.update().encode_finality()
    update = decode_finality_update(raw, SIZE)
    assert update.finalized.is_gloas
    assert not env.beacon.spec.is_gloas(update.finalized.beacon.slot)
    assert update.finalized.branch[:2] == (bytes(32),) * 2
    for at in range(0, len(raw), 8):
        altered = raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]
        assert not _accepts(client, altered, decode_finality_update, env.now), at
    assert client.process(update, env.now).finalized
    assert client.finalized.block_hash == env.final().execution.block_hash


@pytest.mark.parametrize(("gloas_epoch", "days"), [(None, 14), (5, 5)])
def test_gloas_shortens_the_trusting_period(gloas_epoch: int | None, days: int) -> None:
    env = BeaconEnv(gloas_epoch=gloas_epoch)
    env.grow(30)
    client = env.client()
    last = client.finalized.beacon.slot + days * 7_200
    assert client.process(env.update(), last + 1).reason is Reason.TRUST_EXPIRED
    assert client.process(env.update(), last).reason is None
