"""The service that follows a beacon node: catching up, anchoring and error reports."""

from dataclasses import replace

import pytest

from keeper.chain.evm.codec import header
from keeper.chain.finality import Anchored
from keeper.chain.light_client.rest import BeaconRest
from keeper.chain.light_client.service import LightClientService, UpdateSource
from keeper.chain.light_client.ssz import Bootstrap, Update
from keeper.chain.light_client.trust import TrustedState, TrustStore
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.store import Store
from tests.support.light_client import CHAIN, World


def _service(
    world: World,
    root: bytes | None = None,
    stall_slots: int = 30,
    *,
    source: UpdateSource | None = None,
    store: Store | None = None,
) -> LightClientService:
    trusted, spec = root or world.final().root, world.beacon.spec
    book = TrustStore(store or Store(":memory:"), CHAIN, spec, trusted)
    return LightClientService(
        CHAIN, source or world, spec, trusted, lambda: world.now, book, stall_slots=stall_slots
    )


@pytest.fixture(params=[None, 0, 5], ids=["fulu", "gloas", "across_the_fork"])
def world(request: pytest.FixtureRequest) -> World:
    made = World(gloas_epoch=request.param)
    made.grow(30)
    return made


async def test_it_follows_over_periods_and_anchors_the_newest_final_block(world: World) -> None:
    service = _service(world)
    assert isinstance(service.finality, Anchored)
    assert service.anchor() is None
    for _ in range(20):
        await service.step(world.header)
        assert service.last_error == ""
        anchor, final = service.finality.anchor(), world.final().execution
        assert anchor == header(CHAIN, world.blocks[final.block_hash]), "the whole header is proven"
        world.grow(7)


async def test_it_catches_up_after_a_long_absence(world: World) -> None:
    service = _service(world)
    await service.step(world.header)
    world.grow(64 * 5 + 20)
    await service.step(world.header)
    assert service.last_error == ""
    assert service.client is not None
    assert service.client.finalized.beacon.root() == world.final().root


async def test_an_update_ahead_of_the_local_clock_is_retried(world: World) -> None:
    """The newest update is refused as too early, and taken once this node is in its slot, too."""
    service = _service(world)
    await service.step(world.header)
    for _ in range(3):
        world.grow(16)
        world.now -= 1
        await service.step(world.header)
        assert "too_far_ahead" in service.last_error
        world.now += 1
        await service.step(world.header)
        assert service.last_error == ""
        assert service.client is not None
        assert service.client.finalized.beacon.root() == world.final().root


async def test_a_wrong_trusted_root_gives_no_anchor(world: World) -> None:
    service = _service(world, root=bytes(31) + b"\1")
    await service.step(world.header)
    assert service.health().reason is Reason.ENDPOINT_DOWN
    assert service.anchor() is None


async def test_a_stalled_chain_is_reported_until_it_finalizes_again(world: World) -> None:
    service = _service(world)
    await service.step(world.header)
    world.beacon.faults.stalled = True
    anchor = service.anchor()
    world.grow(20)
    await service.step(world.header)
    assert service.health().reason is Reason.STALLED
    assert service.anchor() == anchor
    world.beacon.faults.stalled = False
    world.grow(40)
    await service.step(world.header)
    assert service.last_error == ""
    assert service.anchor() != anchor


@pytest.mark.parametrize(
    ("fault", "value", "reason"),
    [
        ("participation", 60, Reason.LOW_PARTICIPATION),
        ("strangers", True, Reason.BAD_SIGNATURE),
        ("equivocating", True, Reason.EQUIVOCATION),
    ],
)
async def test_a_faulty_chain_moves_no_anchor(
    world: World, fault: str, value: int, reason: Reason
) -> None:
    service = _service(world, stall_slots=1_000)
    await service.step(world.header)
    await service.step(world.header)
    setattr(world.beacon.faults, fault, value)
    world.grow(2)
    anchor = service.anchor()
    await service.step(world.header)
    await service.step(world.header)
    assert service.health().reason is reason
    assert service.anchor() == anchor


class Dead:
    """A node that answers nothing."""

    name = "dead"

    async def bootstrap(self, root: bytes, size: int) -> Bootstrap:
        raise RemoteFault(self.name, Reason.ENDPOINT_DOWN, "connection refused")

    async def updates(self, first: int, count: int, size: int) -> list[Update]:
        raise RemoteFault(self.name, Reason.ENDPOINT_DOWN, "connection refused")

    async def finality_update(self, size: int) -> Update:
        raise RemoteFault(self.name, Reason.ENDPOINT_DOWN, "connection refused")


async def test_a_dead_node_is_reported_until_it_answers_again(world: World) -> None:
    service = _service(world)
    await service.step(world.header)
    dead = _service(world, source=Dead())
    await dead.step(world.header)
    assert dead.last_error == "endpoint_down: dead: connection refused"
    service._source = Dead()
    await service.step(world.header)
    assert service.health().reason is Reason.ENDPOINT_DOWN
    service._source = world
    await service.step(world.header)
    assert service.last_error == ""


async def test_a_restart_goes_on_where_it_was(world: World) -> None:
    """Nobody gives a bootstrap of the old root any more, and a period has passed."""
    store, root = Store(":memory:"), world.final().root
    service = _service(world, root, store=store)
    await service.step(world.header)
    world.grow(70)
    await service.step(world.header)
    before = service.anchor()
    again = _service(world, root, source=Dead(), store=store)
    await again.step(world.header)
    assert again.anchor() == before
    again._source = world
    world.grow(5)
    await again.step(world.header)
    assert again.last_error == ""
    assert again.client is not None
    assert again.client.finalized.beacon.root() == world.final().root


async def test_another_trusted_root_starts_anew(world: World) -> None:
    store = Store(":memory:")
    await _service(world, store=store).step(world.header)
    world.grow(20)
    other = _service(world, source=Dead(), store=store)
    await other.step(world.header)
    assert other.anchor() is None


async def test_kept_trust_expires_too(world: World) -> None:
    store, root = Store(":memory:"), world.final().root
    await _service(world, root, store=store).step(world.header)
    world.beacon.faults.stalled = True
    world.now += world.beacon.spec.trusting_slots
    again = _service(world, root, store=store)
    await again.step(world.header)
    assert again.health().reason is Reason.TRUST_EXPIRED
    assert again.anchor() is None


async def test_an_equivocation_outlives_the_process(world: World) -> None:
    store, root = Store(":memory:"), world.final().root
    service = _service(world, root, store=store)
    world.beacon.faults.equivocating = True
    for _ in range(3):
        await service.step(world.header)
    assert service.health().reason is Reason.EQUIVOCATION
    world.beacon.faults.equivocating = False
    world.grow(9)
    again = _service(world, root, store=store)
    await again.step(world.header)
    assert again.health().reason is Reason.EQUIVOCATION
    assert again.client is not None
    assert service.client is not None
    assert again.client.equivocation == service.client.equivocation
    assert again.anchor() == service.anchor()


@pytest.mark.parametrize("column", ["header", "current", "next", "first"])
async def test_a_corrupt_row_is_discarded(world: World, column: str) -> None:
    store, root = Store(":memory:"), world.final().root
    service = _service(world, root, store=store)
    await service.step(world.header)
    with store.durable() as rows:
        rows.execute(f"UPDATE light_client SET {column} = x'00'")
    again = _service(world, root, store=store)
    await again.step(world.header)
    assert again.last_error == ""
    assert again.anchor() == service.anchor(), "proven again from the root"


async def test_trusted_state_is_not_saved_on_every_slot(world: World) -> None:
    writes = 0

    class Counting(TrustStore):
        def keep(self, state: TrustedState) -> None:
            nonlocal writes
            writes += 1
            super().keep(state)

    service = _service(world)
    service._store = Counting(Store(":memory:"), CHAIN, world.beacon.spec, world.final().root)
    for _ in range(60):
        await service.step(world.header)
        world.grow(1)
    assert 1 < writes < 6, "two committees were learned, and the header moved by sixty slots"


async def test_a_refused_connection_is_an_endpoint_fault() -> None:
    with pytest.raises(RemoteFault) as fault:
        await BeaconRest("http://127.0.0.1:9").finality_update(32)
    assert fault.value.reason is Reason.ENDPOINT_DOWN


async def test_a_withheld_execution_header_keeps_the_old_anchor_and_is_reported() -> None:
    world = World(gloas_epoch=0)
    world.grow(30)
    service = _service(world)
    await service.step(world.header)
    anchor = service.anchor()
    assert anchor is not None
    world.grow(16)

    async def missing(_):
        return None

    async def another(_):
        return anchor

    for fetch in (missing, another):
        await service.step(fetch)
        assert service.anchor() == anchor
        assert f"finalized block 0x{world.final().execution.block_hash.hex()}" in service.last_error
    await service.step(world.header)
    assert service.last_error == ""
    assert service.anchor().ref.hash == world.final().execution.block_hash


async def test_gloas_data_without_the_setting_names_the_setting() -> None:
    world = World(gloas_epoch=5)
    world.grow(30)
    service = _service(world)
    service.spec = replace(service.spec, gloas_epoch=None)
    await service.step(world.header)
    anchor = service.anchor()
    world.grow(20)
    await service.step(world.header)
    assert "set `gloas_epoch`" in service.last_error
    assert service.anchor() == anchor
