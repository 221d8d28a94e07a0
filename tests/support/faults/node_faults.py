"""The alerted faults of a node's machine, settings and code. Each function returns a change."""

import json
import shutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio
from coincurve import PrivateKey

from keeper.common.crypto import ecdsa
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.margin.columns import Margins
from keeper.network.duties.head_logs import HeadLogs
from keeper.network.runners.auction.runner import AuctionRunner
from keeper.node.policy_runtime.control import control_of
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address, role_key
from keeper.transactions.signing.web3signer import KEYS
from tests.support.faults import clock
from tests.support.faults.machine import RESTART_S
from tests.support.faults.services import Service
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World

_UNAVAILABLE = HttpReply(b"no healthy upstream", 503)


def free_space(mebibytes: int) -> AbstractContextManager[Any]:
    """Let other files fill the disk, while the keeper's writes still succeed."""
    return patch.object(shutil, "disk_usage", return_value=SimpleNamespace(free=mebibytes << 20))


def grown_wal() -> AbstractContextManager[Any]:
    """Let the database's write-ahead log count as too large."""
    return patch("keeper.node.monitoring.node_checks.BLOCKED_WAL_BYTES", 0)


def failing_receiver(world: World) -> AbstractContextManager[Any]:
    """Let the service for notifications and heartbeats refuse all requests."""
    return patch.object(world.services["owner"], "handle", lambda _: _UNAVAILABLE)


def failing_endpoint(world: World, name: str) -> AbstractContextManager[Any]:
    return patch.object(world.services[name], "answer", return_value=_UNAVAILABLE)


def unread_head_logs() -> AbstractContextManager[Any]:
    """Let only the reads of unfinalized logs time out."""
    fault = RemoteFault("venue", Reason.UNREACHABLE)
    return patch.object(HeadLogs, "_read_head", side_effect=fault)


@contextmanager
def late_commitments(world: World) -> Iterator[None]:
    """Publish each bid after its round. The alert must then end without further bids."""
    publish = AuctionRunner._publish

    def delayed(runner: AuctionRunner, kind: bytes, body: bytes) -> None:
        async def send() -> None:
            await trio.sleep(10)
            publish(runner, kind, body)

        world.start(send)

    with patch.object(AuctionRunner, "_publish", delayed):
        yield
    patch("keeper.network.status.network_checks.MISSED_BID_S", 30).start()


@contextmanager
def failing_search(world: World) -> Iterator[None]:
    """Let the endpoint of the loans' chain fail, and the daily search of all markets be due."""
    due = patch.multiple("keeper.guard.setup.watch", SEARCH_S=10, DAY_S=10)
    with due, failing_endpoint(world, "base"):
        yield


@contextmanager
def slow_clock() -> Iterator[None]:
    """Set the machine's clock back by ten minutes."""
    clock.CLOCKS.error_s -= 600
    yield
    clock.CLOCKS.error_s += 600


@contextmanager
def misspelt_setting(world: World) -> Iterator[None]:
    """Add an unknown setting to the running liquidation policy."""
    file = world.machine.home / "keeper.toml"
    correct = file.read_text()
    world.machine.configure("[policy.liquidation]\nmin_proft = 1")
    yield
    file.write_text(correct)


@contextmanager
def orderly_restart(world: World) -> Iterator[None]:
    """Begin the stop that SIGTERM causes, and then restart the node."""
    assert world.machine.node is not None
    world.start(control_of(world.machine.node.store).finish)
    yield
    world.machine.kill(RESTART_S)


@contextmanager
def wrong_vectorised_engine(world: World) -> Iterator[None]:
    """Let the vectorised engine overstate each equity, until the operator repairs and restarts."""
    amounts = Margins.amounts

    def overstated(columns: Margins, index: int) -> tuple[int, ...]:
        equity, *rest = amounts(columns, index)
        return 2 * equity, *rest

    with patch.object(Margins, "amounts", overstated):
        yield
    world.machine.kill(RESTART_S)


@contextmanager
def failing_signer(world: World) -> Iterator[None]:
    """Move the key of urgent transactions to a remote signer, which is unavailable at first."""
    assert world.machine.node is not None
    operator, role = world.machine.node.keys.operator, SenderRole.URGENT
    key = role_key(operator, role)

    def answer(request: HttpRequest) -> HttpReply:
        if request.path == KEYS:
            return json_reply(["0x" + PrivateKey(key).public_key.format(False)[1:].hex()])
        data = bytes.fromhex(json.loads(request.body)["data"][2:])
        return HttpReply(b"0x" + ecdsa.sign(key, keccak(data)).hex().encode())

    signer = Service("signer", lambda _: _UNAVAILABLE)
    url, account = world.add_service(signer), role_address(operator, role).hex()
    world.machine.configure(f'[signer]\nurl = "{url}"\naccounts = {{ urgent = "0x{account}" }}')
    world.machine.load_keys()
    world.machine.kill(RESTART_S)
    yield
    signer.handle = answer
