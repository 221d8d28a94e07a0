"""The service that follows a beacon node: catching up, anchoring and error reports."""

from dataclasses import replace
from typing import Any

import pytest
import trio

from keeper.chain.evm.codec import header
from keeper.chain.finality import LightClientFinality
from keeper.chain.light_client.rest import BeaconRest
from keeper.chain.light_client.service import LightClientService, UpdateSource
from keeper.chain.light_client.trust import TrustedState, TrustStore
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from tests.support.chains.light_client import CHAIN, BeaconEnv


def _service(
    env: BeaconEnv,
    root: bytes | None = None,
    stall_slots: int = 30,
    *,
    source: UpdateSource | None = None,
    store: Store | None = None,
    kind: type[TrustStore] = TrustStore,
) -> LightClientService:
    trusted, spec = root or env.final().root, env.beacon.spec
    book = kind(store or Store(":memory:"), CHAIN, spec, trusted)
    return LightClientService(
        CHAIN, source or env, spec, trusted, lambda: env.now, book, stall_slots=stall_slots
    )


async def _started(env: BeaconEnv, *arguments: Any, **options: Any) -> LightClientService:
    service = _service(env, *arguments, **options)
    await service.step(env.header)
    return service


@pytest.fixture(params=[None, 0, 5], ids=["fulu", "gloas", "across_the_fork"])
def env(request: pytest.FixtureRequest) -> BeaconEnv:
    beacon = BeaconEnv(gloas_epoch=request.param)
    beacon.grow(30)
    return beacon


@pytest.mark.slow
async def test_the_service_follows_over_periods_and_anchors_the_newest_final_block(
    env: BeaconEnv,
) -> None:
    service = _service(env)
    assert isinstance(service.finality, LightClientFinality)
    assert service.anchor() is None
    for _ in range(20):
        await service.step(env.header)
        assert service.last_error == ""
        anchor, final = service.finality.anchor(), env.final().execution
        assert anchor == header(CHAIN, env.blocks[final.block_hash]), "the whole header is proven"
        env.grow(7)


@pytest.mark.slow
async def test_the_service_catches_up_after_a_long_downtime(env: BeaconEnv) -> None:
    service = await _started(env)
    env.grow(64 * 5 + 20)
    await service.step(env.header)
    assert service.last_error == ""
    assert service.client is not None
    assert service.client.finalized.beacon.root() == env.final().root


@pytest.mark.slow
async def test_an_update_ahead_of_the_local_clock_is_retried(env: BeaconEnv) -> None:
    """The newest update is refused as too early, and taken once this node is in its slot, too."""
    service = await _started(env)
    for _ in range(3):
        env.grow(16)
        env.now -= 1
        await service.step(env.header)
        assert "too_far_ahead" in service.last_error
        env.now += 1
        await service.step(env.header)
        assert service.last_error == ""
        assert service.client is not None
        assert service.client.finalized.beacon.root() == env.final().root


async def test_a_wrong_trusted_root_gives_no_anchor(env: BeaconEnv) -> None:
    service = await _started(env, root=bytes(31) + b"\1")
    assert service.health().reason is Reason.ENDPOINT_DOWN
    assert service.anchor() is None


@pytest.mark.slow
async def test_a_stalled_chain_is_reported_until_it_finalizes_again(env: BeaconEnv) -> None:
    service = await _started(env)
    env.beacon.faults.stalled = True
    anchor = service.anchor()
    env.grow(20)
    await service.step(env.header)
    assert service.health().reason is Reason.STALLED
    assert service.anchor() == anchor
    env.beacon.faults.stalled = False
    env.grow(40)
    await service.step(env.header)
    assert service.last_error == ""
    assert service.anchor() != anchor


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "value", "reason"),
    [
        ("participation", 60, Reason.LOW_PARTICIPATION),
        ("strangers", True, Reason.BAD_SIGNATURE),
        ("equivocating", True, Reason.EQUIVOCATION),
    ],
)
async def test_a_faulty_chain_moves_no_anchor(
    env: BeaconEnv, fault: str, value: int, reason: Reason
) -> None:
    service = await _started(env, stall_slots=1_000)
    await service.step(env.header)
    setattr(env.beacon.faults, fault, value)
    env.grow(2)
    anchor = service.anchor()
    await service.step(env.header)
    await service.step(env.header)
    assert service.health().reason is reason
    assert service.anchor() == anchor


class Dead:
    """A node that answers nothing."""

    name = "dead"

    async def bootstrap(self, *_: object) -> Any:
        raise RemoteFault(self.name, Reason.ENDPOINT_DOWN, "connection refused")

    updates = finality_update = bootstrap


class Switch:
    """A node that can be replaced while a service uses it."""

    def __init__(self, node: UpdateSource) -> None:
        self.node = node

    def __getattr__(self, name: str) -> object:
        return getattr(self.node, name)


async def test_a_silent_node_stays_reported_during_the_next_poll(
    env: BeaconEnv, autojump_clock: object
) -> None:
    async def silence(*_: object) -> None:
        await trio.sleep_forever()

    source = Switch(env)
    service = await _started(env, source=source)
    source.updates = source.finality_update = silence
    await service.step(env.header)
    with trio.move_on_after(1):
        await service.step(env.header)
    assert "does not answer" in service.last_error


@pytest.mark.slow
async def test_no_update_beyond_the_current_period_is_requested(env):
    async def updates(first, count, size):
        assert first + count - 1 <= env.beacon.spec.period(env.now)
        return await env.updates(first, count, size)

    service = _service(env, source=(source := Switch(env)))
    source.updates = updates
    for slots in (0, 200):
        env.grow(slots)
        await service.step(env.header)
        assert service.client.finalized.beacon.root() == env.final().root


async def test_finality_advances_and_the_fault_is_shown_while_updates_fail(env):
    service = _service(env, source=(source := Switch(env)))
    source.updates = Dead().updates
    env.grow(16)
    await service.step(env.header)
    assert service.client.finalized.beacon.root() == env.final().root
    assert service.last_error == "endpoint_down: dead: connection refused"


async def test_a_dead_node_is_reported_until_it_answers_again(env: BeaconEnv) -> None:
    service = await _started(env, source=(switch := Switch(env)))
    dead = await _started(env, source=Dead())
    assert dead.last_error == "endpoint_down: dead: connection refused"
    switch.node = Dead()
    await service.step(env.header)
    assert service.health().reason is Reason.ENDPOINT_DOWN
    switch.node = env
    await service.step(env.header)
    assert service.last_error == ""


@pytest.mark.slow
async def test_a_restart_resumes_from_the_stored_state(env: BeaconEnv) -> None:
    """The old root's bootstrap is no longer served, and a period has passed."""
    store, root = Store(":memory:"), env.final().root
    service = await _started(env, root, store=store)
    env.grow(70)
    await service.step(env.header)
    before = service.anchor()
    again = await _started(env, root, source=(switch := Switch(Dead())), store=store)
    assert again.anchor() == before
    switch.node = env
    env.grow(5)
    await again.step(env.header)
    assert again.last_error == ""
    assert again.client is not None
    assert again.client.finalized.beacon.root() == env.final().root


@pytest.mark.slow
async def test_another_trusted_root_starts_anew(env: BeaconEnv) -> None:
    store = Store(":memory:")
    await _service(env, store=store).step(env.header)
    env.grow(20)
    other = await _started(env, source=Dead(), store=store)
    assert other.anchor() is None


async def test_stored_trust_expires_too(env: BeaconEnv) -> None:
    store, root = Store(":memory:"), env.final().root
    await _service(env, root, store=store).step(env.header)
    env.beacon.faults.stalled = True
    env.now += env.beacon.spec.trusting_slots
    again = await _started(env, root, store=store)
    assert again.health().reason is Reason.TRUST_EXPIRED
    assert again.anchor() is None


async def test_an_equivocation_is_remembered_across_a_restart(env: BeaconEnv) -> None:
    store, root = Store(":memory:"), env.final().root
    service = _service(env, root, store=store)
    env.beacon.faults.equivocating = True
    for _ in range(3):
        await service.step(env.header)
    assert service.health().reason is Reason.EQUIVOCATION
    env.beacon.faults.equivocating = False
    env.grow(9)
    again = await _started(env, root, store=store)
    assert again.health().reason is Reason.EQUIVOCATION
    assert again.client is not None
    assert service.client is not None
    assert again.client.equivocation == service.client.equivocation
    assert again.anchor() == service.anchor()


@pytest.mark.slow
@pytest.mark.parametrize("column", ["header", "current", "next", "first"])
async def test_a_corrupt_row_is_discarded(env: BeaconEnv, column: str) -> None:
    store, root = Store(":memory:"), env.final().root
    service = await _started(env, root, store=store)
    with store.durable() as rows:
        rows.execute(f"UPDATE light_client SET {column} = x'00'")
    again = await _started(env, root, store=store)
    assert again.last_error == ""
    assert again.anchor() == service.anchor(), "proven again from the root"


@pytest.mark.slow
async def test_trusted_state_is_not_saved_on_every_slot(env: BeaconEnv) -> None:
    writes = 0

    class Counting(TrustStore):
        def save(self, state: TrustedState) -> None:
            nonlocal writes
            writes += 1
            super().save(state)

    service = _service(env, kind=Counting)
    for _ in range(60):
        await service.step(env.header)
        env.grow(1)
    assert 1 < writes < 6, "two committees were learned, and the header moved by sixty slots"


async def test_a_refused_connection_is_an_endpoint_fault() -> None:
    with pytest.raises(RemoteFault) as fault:
        await BeaconRest("http://127.0.0.1:9").finality_update(32)
    assert fault.value.reason is Reason.ENDPOINT_DOWN


async def test_a_withheld_execution_header_keeps_the_old_anchor_and_is_reported() -> None:
    env = BeaconEnv(gloas_epoch=0)
    env.grow(30)
    service = await _started(env)
    anchor = service.anchor()
    assert anchor is not None
    env.grow(16)

    async def missing(_):
        return None

    async def another(_):
        return anchor

    for fetch in (missing, another):
        await service.step(fetch)
        assert service.anchor() == anchor
        assert f"finalized block 0x{env.final().execution.block_hash.hex()}" in service.last_error
    await service.step(env.header)
    assert service.last_error == ""
    assert service.anchor().ref.hash == env.final().execution.block_hash


async def test_gloas_data_without_the_setting_names_the_setting() -> None:
    env = BeaconEnv(gloas_epoch=5)
    env.grow(30)
    service = _service(env)
    service.spec = replace(service.spec, gloas_epoch=None)
    await service.step(env.header)
    anchor = service.anchor()
    env.grow(20)
    await service.step(env.header)
    assert "set `gloas_epoch`" in service.last_error
    assert service.anchor() == anchor
