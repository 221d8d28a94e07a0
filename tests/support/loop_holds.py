"""Measure the CPU time of the longest step in which one component holds the event loop."""

import gc
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn
from unittest.mock import Mock

import structlog
import trio
from eth_abi.abi import encode
from trio.testing import MockClock

from keeper.bridges.hyperlane.lane import (
    DISPATCH_TOPIC,
    INSERTED_TOPIC,
    Hyperlane,
    HyperlaneDeployment,
)
from keeper.bridges.hyperlane.multisig import MessageTree
from keeper.bridges.message import HyperlaneMessage
from keeper.bridges.origins import origins_of
from keeper.bridges.port import LaneTiming
from keeper.bridges.relayer import BridgeRelayer
from keeper.chain.port import BlockRef, Log
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, symbol
from keeper.flows.standing.margin_table import AccountOwner
from keeper.network.status.margins import MarginsRoute
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.settings.keys import address_of
from keeper.snapshot.archive import ArchivedView
from tests.support.models.clearing import ClearingEnv, trader

KEY = keccak(b"validator")
MAILBOX, HOOK, ROUTER, TOKEN = (bytes([number]) * 20 for number in range(1, 5))
ORIGIN, DESTINATION = ChainId(1), ChainId(2)


class _Steps(trio.abc.Instrument):
    longest_s = began = 0.0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.began = time.process_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self.longest_s = max(self.longest_s, time.process_time() - self.began)


def _longest_step_s(work: Callable[[], Awaitable[object]]) -> float:
    """Run with the collector's settings of `keeper run`."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000)
    steps = _Steps()
    trio.run(work, clock=MockClock(autojump_threshold=0), instruments=[steps])
    return steps.longest_s


class _Origin:
    """A chain whose only block has all of Hyperlane's transfers."""

    def __init__(self, transfers: int) -> None:
        self._block, self._tree = BlockRef(ORIGIN, BlockNumber(1), bytes(32)), MessageTree()
        self._logs: list[Log] = []
        for nonce in range(transfers):
            body = word(TOKEN) + (10**6 + nonce).to_bytes(32)
            message = HyperlaneMessage(nonce, ORIGIN, word(ROUTER), DESTINATION, word(ROUTER), body)
            self._tree.insert(message.id)
            dispatch, leaf = encode(["bytes"], [message.encode()]), message.id + nonce.to_bytes(32)
            self._logs.append(
                Log(self._block, 2 * nonce, b"", MAILBOX, (DISPATCH_TOPIC,), dispatch)
            )
            self._logs.append(Log(self._block, 2 * nonce + 1, b"", HOOK, (INSERTED_TOPIC,), leaf))

    async def head(self, *_: object) -> SimpleNamespace:
        await trio.sleep(0.05)
        return SimpleNamespace(ref=self._block)

    async def call(self, *_: object) -> bytes:
        return self._tree.root

    async def history(self, *_: object) -> list[Log]:
        await trio.sleep(0.05)
        return self._logs


async def _down(*_: object) -> NoReturn:
    await trio.sleep(0.05)
    raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)


def relayer_s(transfers: int) -> tuple[float, float]:
    """Return the longest step of a first start and of a restart, with the destination down."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger("critical"))
    chains: Any = {ORIGIN: _Origin(transfers), DESTINATION: SimpleNamespace(head=_down)}
    ends = [HyperlaneDeployment(it, it, ROUTER, MAILBOX, HOOK, TOKEN) for it in chains]
    timing = LaneTiming(1_000, 9_000)
    route = Hyperlane(symbol("USDC"), ends, [address_of(KEY)], 1, verifier=KEY, timing=timing)

    async def serve() -> None:
        frames: list[bytes] = []
        origins = origins_of([route], KEY)[:1]
        with trio.move_on_after(30):
            await BridgeRelayer(origins, store, chains, frames.append, _down).run()
        assert frames, "peers that reach the destination get this keeper's signatures"

    with tempfile.TemporaryDirectory() as folder, closing(Store(Path(folder, "db"))) as store:
        return _longest_step_s(serve), _longest_step_s(serve)


def margins_s(crowd: ClearingEnv, accounts: int) -> float:
    """Return the longest step of an answer of `/margins`, in which every owner is known."""
    view = crowd.snapshot
    archived = ArchivedView(b"", view.header, view.decisions, bytes(32), (1, 1, 1), 0, 0)
    snapshots = SnapshotRoutes(crowd.setting, Mock(get=lambda _: archived), 1, Mock())
    snapshots.sealed = view
    owners = {trader(number): AccountOwner(bytes(33), 0) for number in range(accounts)}
    route = MarginsRoute(Mock(owners=owners), lambda: snapshots)

    async def ask() -> None:
        assert len((await route.route("")).body) > 200 * accounts

    return _longest_step_s(ask)
