"""When the routing runtime delivers a shipment, and under which idempotency key."""

from types import SimpleNamespace

import pytest
import trio

from keeper.bridges.port import Stage, Transfer
from keeper.bridges.services import ServiceAnswer
from keeper.bridges.tracking import TrackedTransfer
from keeper.common.hashing import keccak
from keeper.network.runners.routing.deliveries import RETRY_S, ShipmentDeliveries
from keeper.transactions.request import Mode, Status, TaskOutcome
from tests.support.guard.memory_chains import BRIDGE, CROSSING, HOME, KEEPER, MemoryBridge

SHIPMENT = SimpleNamespace(id=b"\x01" * 32, bridge=BRIDGE)


class Env:
    """Acts as the executor, the destination chain and the attestation service."""

    def __init__(self, mode=Mode.LIVE, refusal=""):
        self.mode, self.refusal, self.keys, self.requests = mode, refusal, [], []
        self.tasks = {}
        self.tracked = TrackedTransfer(Transfer(b"id", CROSSING, KEEPER, 99))
        self.deliveries = ShipmentDeliveries(self, {HOME: self}, self.fetch)

    async def head(self):
        return SimpleNamespace(timestamp=1_000)

    async def fetch(self, _, url):
        self.requests.append(url)
        return ServiceAnswer({})

    async def find_task(self, key):
        return self.tasks.get(key)

    async def wait(self, key, *, wait_for_finality):
        return TaskOutcome(key, Status.SUCCEEDED)

    async def submit(self, intent, *, wait_for_finality):
        self.keys.append(intent.key)
        status = Status.REFUSED if self.refusal else Status.SUCCEEDED
        return TaskOutcome(intent.key, status, detail=self.refusal)

    async def advance(self, stage):
        await self.deliveries.advance(SHIPMENT, self.tracked, MemoryBridge(), stage)


async def test_only_a_ready_shipment_is_delivered():
    env = Env()
    for stage in (Stage.SENT, Stage.ARRIVED):
        await env.advance(stage)
    assert (env.requests, env.keys) == (["proof"], [])
    await env.advance(Stage.READY)
    assert env.keys == [keccak(b"attested" + SHIPMENT.id + bytes(4))]


@pytest.mark.parametrize(("status", "sent"), [(Status.RECORDED, 0), (Status.DROPPED, 1)])
async def test_after_a_restart_only_an_ended_attempt_is_followed_by_another(status, sent):
    env = Env()
    first, second = (keccak(b"attested" + SHIPMENT.id + n.to_bytes(4, "big")) for n in (0, 1))
    pending = status is Status.RECORDED
    env.tasks[first] = SimpleNamespace(open=pending, outcome=TaskOutcome(first, status))
    await env.advance(Stage.READY)
    assert env.keys == [second] * sent


@pytest.mark.parametrize("mode", [mode for mode in Mode if mode is not Mode.LIVE])
async def test_only_live_mode_delivers(mode):
    env = Env(mode)
    for stage in (Stage.SENT, Stage.READY):
        await env.advance(stage)
    assert env.keys == []
    assert env.tracked.delay == "it is attested, but only a live routing policy delivers it"


@pytest.mark.parametrize(
    ("refusal", "requests"), [("nonce used", ["proof"]), ("expired", ["proof", "renew"] * 2)]
)
async def test_a_failed_delivery_is_retried_after_a_pause(autojump_clock, refusal, requests):
    env = Env(refusal=refusal)
    async with trio.open_nursery() as nursery:
        for pause_s, attempts in ((0, 1), (RETRY_S - 2, 1), (2, 2)):
            await trio.sleep(pause_s)
            nursery.start_soon(env.advance, Stage.READY)
            await trio.sleep(1)
            assert len(env.keys) == attempts
    assert env.requests == requests
