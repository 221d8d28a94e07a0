"""The steps of one transfer: its receipt, its attestation, its delivery and its stage."""

from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs

from keeper.bridges.attestation_store import RETAINED_ATTESTATIONS, AttestationStore
from keeper.bridges.port import Stage, Transfer
from keeper.bridges.services import ServiceAnswer
from keeper.bridges.tracking import RENEW_S, StepResult, TrackedTransfer, stage_of
from keeper.chain.port import Log, Receipt
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from tests.support.bridges.warp_chains import WarpEnv
from tests.support.guard.memory_chains import BRIDGE, CROSSING, KEEPER, MemoryBridge, word

ATTESTED_BRIDGE = MemoryBridge()
SENT = Transfer(b"id", CROSSING, KEEPER, 99)
ATTESTED = replace(SENT, payload=b"attested")
RECEIPT = Receipt(b"burn", None, True, 1, 1, (Log(None, 0, b"burn", BRIDGE, (), word(10**6)),))


class Env:
    """A sent transfer, its attestation service, and a sender that reports `failure`."""

    def __init__(self, failure=None, attestations=None):
        self.tracked, self.failure = TrackedTransfer(SENT, attestations=attestations), failure
        self.answers = {"GET": ServiceAnswer({}), "POST": ServiceAnswer({})}
        self.requests, self.calls = [], []

    async def fetch(self, method, url):
        self.requests.append(url)
        return self.answers[method]

    async def send(self, call):
        self.calls.append(call)
        if isinstance(self.failure, Exception):
            raise self.failure
        return self.failure

    async def advance(self, bridge=ATTESTED_BRIDGE, *, ready=True):
        return await self.tracked.advance(bridge, self.send, ready=ready, fetch=self.fetch)


async def test_a_transfer_is_delivered_once_it_is_attested_and_the_caller_is_ready():
    env = Env()
    env.answers["GET"] = ServiceAnswer(error="not found", status=404)
    assert await env.advance() is StepResult.WAITING
    assert env.tracked.delay == "the attestation service has not seen the transfer yet (HTTP 404)"
    env.answers["GET"] = ServiceAnswer({})
    assert await env.advance(ready=False) is StepResult.WAITING
    assert (env.tracked.transfer, env.tracked.delay, env.calls) == (ATTESTED, "", [])
    assert await env.advance() is StepResult.DELIVERED
    assert (env.requests, env.calls) == (["proof"] * 2, [ATTESTED_BRIDGE.delivery_call(ATTESTED)])


@pytest.mark.parametrize(("status", "payload"), [(200, b"attested"), (503, b"stored")])
async def test_a_stored_attestation_is_delivered_only_if_the_service_gives_none(status, payload):
    attestations = AttestationStore(Store(":memory:"))
    attestations.put(replace(SENT, payload=b"stored"))
    env = Env(attestations=attestations)
    env.answers["GET"] = ServiceAnswer({}, "" if status == 200 else "HTTP 503", status)
    assert await env.advance() is StepResult.DELIVERED
    assert env.tracked.transfer == attestations.get(SENT) == replace(SENT, payload=payload)


async def test_an_expired_stored_attestation_is_reported_with_the_outage():
    attestations = AttestationStore(Store(":memory:"))
    attestations.put(ATTESTED)
    env = Env("expired", attestations)
    env.answers = dict.fromkeys(env.answers, ServiceAnswer(error="HTTP 503", status=503))
    await env.advance()
    assert env.tracked.delay.endswith("the request for a new attestation failed: HTTP 503")


async def test_an_attestation_that_a_full_disk_refused_is_logged_once_and_stored_later(monkeypatch):
    def full():
        raise StoreBlockedError("database or disk is full")

    store = Store(":memory:")
    attestations = AttestationStore(store)
    env = Env(attestations=attestations)
    with monkeypatch.context() as patch, capture_logs() as logs:
        patch.setattr(store, "cached", full)
        for _ in range(2):
            await env.advance(ready=False)
    assert [entry["event"] for entry in logs] == ["attestation_not_stored"]
    assert await env.advance() is StepResult.DELIVERED
    assert (attestations.get(SENT), env.requests) == (ATTESTED, ["proof"])


def test_the_oldest_attestation_is_dropped_first():
    attestations = AttestationStore(Store(":memory:"))
    transfers = [replace(ATTESTED, id=word(n)) for n in range(RETAINED_ATTESTATIONS + 1)]
    for transfer in transfers:
        attestations.put(transfer)
    assert [attestations.get(transfer) for transfer in transfers] == [None, *transfers[1:]]


async def test_a_bridge_that_delivers_by_itself_needs_no_step():
    env = Env()
    assert await env.advance(WarpEnv().route) is StepResult.WAITING
    assert (env.requests, env.calls) == ([], [])


@pytest.mark.parametrize(
    ("failure", "result"),
    [
        ("nonce used", StepResult.FAILED),
        ("", StepResult.FAILED),
        (RemoteFault("base", Reason.MISSING_BLOCK, "no block"), StepResult.WAITING),
    ],
)
async def test_a_failed_delivery_keeps_the_attestation_and_gives_its_reason(failure, result):
    env = Env(failure)
    assert await env.advance() is result
    assert env.tracked.delay == f"the delivery failed: {failure}"
    env.failure = None
    assert await env.advance() is StepResult.DELIVERED
    assert (env.requests, env.tracked.delay) == (["proof"], "")


async def test_a_renewal_is_requested_at_most_once_a_minute(autojump_clock):
    env, results = Env("expired"), []
    for pause_s in (0, RENEW_S - 1, 1):
        await trio.sleep(pause_s)
        results.append(await env.advance())
        assert env.tracked.transfer == SENT
    assert results == [StepResult.RENEWING, StepResult.FAILED, StepResult.RENEWING]
    assert env.requests == ["proof", "renew", "proof", "proof", "renew"]
    assert len(env.calls) == 2, "the expired attestation is not tried in between"


async def test_a_failed_renewal_is_reported_until_one_succeeds(autojump_clock):
    env = Env("expired")
    env.answers["POST"] = ServiceAnswer(error="HTTP 429", status=429)
    for _ in range(2):
        await env.advance()
        assert env.tracked.delay == (
            "the delivery failed: expired; the request for a new attestation failed: HTTP 429"
        )
    env.answers["POST"] = ServiceAnswer({})
    await trio.sleep(RENEW_S)
    await env.advance()
    assert env.tracked.delay == "the delivery failed: expired"


def test_a_new_receipt_replaces_the_transfer_and_its_attestation():
    tracked = TrackedTransfer(SENT, ATTESTED, "an old reason")
    assert tracked.read_receipt(ATTESTED_BRIDGE, CROSSING, RECEIPT)
    assert (tracked.transfer.id, tracked.attested, tracked.delay) == (b"burn", None, "")


@pytest.mark.parametrize(
    "receipt", [None, replace(RECEIPT, succeeded=False), replace(RECEIPT, logs=())]
)
def test_a_missing_reverted_or_malformed_receipt_changes_only_the_delay(receipt):
    tracked = TrackedTransfer(SENT, ATTESTED)
    assert not tracked.read_receipt(ATTESTED_BRIDGE, CROSSING, receipt)
    assert tracked == TrackedTransfer(SENT, ATTESTED, "the origin does not show the transfer")


@pytest.mark.parametrize(
    ("replies", "stage"),
    [([word(2)], Stage.ARRIVED), ([word(0)], Stage.SENT), ([word(2), None], None), ([], None)],
)
def test_a_stage_needs_every_reply(replies, stage):
    assert stage_of(ATTESTED_BRIDGE, ATTESTED, replies) is stage
