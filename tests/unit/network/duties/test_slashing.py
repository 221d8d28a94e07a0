"""Each equivocating member is reported once per committee."""

from types import SimpleNamespace
from typing import Any, cast

import trio
from trio.testing import wait_all_tasks_blocked

from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.network.duties.evidence import EvidenceSubmitter
from keeper.network.duties.slashing import Slasher
from keeper.transactions.request import Status, TaskOutcome, TransactionRequest
from p2p.consensus.voting import Evidence
from p2p.types import NO_DIGEST, Kind, Vote
from tests.support.blocks import in_background

HUB = ChainId(7)


class RecordingExecutor:
    """An executor that records its requests."""

    def __init__(self) -> None:
        self.requests: list[TransactionRequest] = []

    async def submit(self, request: TransactionRequest) -> TaskOutcome:
        self.requests.append(request)
        return TaskOutcome(request.key, Status.SUCCEEDED)


def pair(epoch: int, member: int, view: int) -> Evidence:
    nullify, finalize = (
        Vote(epoch, kind, view, digest, member, bytes(64))
        for kind, digest in ((Kind.NULLIFY, NO_DIGEST), (Kind.FINALIZE, keccak(b"block")))
    )
    return Evidence(keccak(epoch.to_bytes(4, "big")), nullify, finalize)


def test_a_seat_is_reported_again_when_another_keeper_has_it() -> None:
    async def main() -> None:
        chain = SimpleNamespace(contract=lambda _name: b"\xb0" * 20)
        network = SimpleNamespace(hub=HUB, chain=lambda _chain: chain)
        hub = SimpleNamespace(index=SimpleNamespace(newest=object()), time=0)
        sent = RecordingExecutor()
        submitter = EvidenceSubmitter(Store(":memory:"), cast(Any, sent), {HUB: cast(Any, hub)})
        slasher = Slasher(cast(Any, network), submitter)
        async with in_background(slasher.run):
            for epoch, member, view in ((1, 3, 10), (1, 3, 11), (1, 2, 12), (2, 3, 13), (2, 3, 14)):
                slasher.offer(pair(epoch, member, view))
                await wait_all_tasks_blocked()
        assert [request.why for request in sent.requests] == [
            f"member {member} equivocated in view {view}"
            for member, view in ((3, 10), (2, 12), (3, 13))
        ]

    trio.run(main)
