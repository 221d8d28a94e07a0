"""The home's lock, waiting during a storage outage, log failures and endpoint checks at startup."""

import errno
import os
import sqlite3
import threading
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.chain.rpc import endpoint_down
from keeper.common.errors import ConfigError, StoreBlockedError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.network import node
from keeper.node import startup, supervisor
from keeper.node.log_writer import MAX_QUEUED_LINES, LogWriter
from keeper.settings import config
from keeper.settings.keys import Keys
from keeper.standalone import node as standalone
from keeper.standalone.services import register_services
from keeper.web import client
from tests.support.models.clearing import NETWORK, ClearingEnv
from tests.support.peers.ports import free_ports
from tests.unit.node.supervisor_settings import Settings


def test_a_home_has_one_keeper_at_a_time(tmp_path: Path) -> None:
    with supervisor.locked(tmp_path):
        with pytest.raises(ConfigError, match="is using this directory") as refused:
            supervisor.locked(tmp_path).__enter__()
        assert "port" not in str(refused.value)
        assert "conflicting transactions, and a member of a network would" in str(refused.value)
    with supervisor.locked(tmp_path):
        pass


def test_a_home_is_locked_on_a_full_disk_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(file: int, raw: bytes) -> int:
        raise OSError(errno.ENOSPC, "no room")

    monkeypatch.setattr(supervisor.os, "write", full)
    with (
        supervisor.locked(tmp_path),
        pytest.raises(ConfigError, match="is using this directory"),
    ):
        supervisor.locked(tmp_path).__enter__()


@pytest.mark.slow
async def test_a_node_waits_while_another_program_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "POLL_S", 0.01)
    settings: Any = Settings(tmp_path, free_ports(1)[0])
    Store(settings.store_file).close()
    editor = sqlite3.connect(settings.store_file, isolation_level=None)
    editor.execute("BEGIN IMMEDIATE")
    calls = []

    class Node:
        def critical_alerts(self):
            return []

        def store_unsaved(self) -> None:
            calls.append("store_unsaved")

        async def run(self) -> None:
            calls.append("run")
            with closing(Store(settings.store_file)) as store:
                store.read("PRAGMA busy_timeout=0")
                store.hold_write_lock()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervisor.supervise, settings, Node, "Keeper 0")
        answer = None
        while answer is None:
            answer = await client.get_json("127.0.0.1", settings.http.port, "/readyz")
        assert "database is locked" in answer["reasons"][0]["text"]
        editor.close()
    assert calls.count("run") == 2
    assert calls[-2:] == ["store_unsaved", "run"]


KEEPER = """[node]
mode = "shadow"
[http]
port = 1
[p2p]
listen = "/ip4/127.0.0.1/tcp/1"
"""
CHAIN = """[chains.{}]
rpc = ["http://127.0.0.1:1"]
"""


@pytest.mark.parametrize("module", [standalone, node])
async def test_a_node_that_fails_to_build_closes_its_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, module: Any
) -> None:
    """An upgrade adds a table on a full disk. The restarted node must not find a locked file."""

    def full(store: Store) -> None:
        raise StoreBlockedError("database or disk is full")

    monkeypatch.setattr(module, "TransactionLedger", full)
    network = replace(NETWORK, parameters=ClearingEnv().parameters.encode())
    chains = [CHAIN.format(chain.id) for chain in network.chains]
    (tmp_path / "keeper.toml").write_text(KEEPER + "".join(chains))
    settings, keys = config.load(tmp_path), Keys(b"\1" * 32, b"\2" * 32)
    with pytest.raises(StoreBlockedError) as raised:  # `supervise` keeps the error while it waits
        standalone.StandaloneNode(settings, keys) if module is standalone else node.Node(
            settings, network, keys, register_services=register_services
        )
    with closing(Store(settings.store_file)) as store:
        store.read("PRAGMA busy_timeout=0")
        store.hold_write_lock()
    assert raised.value.what == "database or disk is full"


def test_other_errors_of_a_node_end_it(tmp_path: Path) -> None:
    class Node:
        async def run(self) -> None:
            raise ConfigError("a person must act")

    settings: Any = Settings(tmp_path, 0)
    with pytest.raises(ConfigError, match="a person must act"):
        trio.run(supervisor.supervise, settings, Node, "Keeper 0")


def test_log_lines_without_a_reader_are_counted(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    metrics = Metrics()
    with LogWriter(writer) as lines:
        lines.export_metric(metrics)
        lines.write("heard\n")
        assert os.read(reader, 100) == b"heard\n"
        os.close(reader)
        lines.write("gone\n")
        lines.write("gone\n")
    assert b"keeper_log_lost_lines 2.0" in metrics.exposition()
    os.close(writer)


def test_an_unencodable_line_does_not_stop_logging(tmp_path: Path) -> None:
    """Python decodes invalid bytes in a file name as lone surrogates."""
    with (tmp_path / "log").open("wb") as file, LogWriter(file.fileno()) as lines:
        lines.write(f"{os.fsdecode(bytes([0xE9]))}\n")
        lines.write("goes on\n")
    assert (tmp_path / "log").read_text() == "\\udce9\ngoes on\n"


def test_the_log_reports_lost_lines_once_it_can(tmp_path: Path) -> None:
    with (tmp_path / "log").open("wb") as file:
        lines = LogWriter(file.fileno())
        for number in range(MAX_QUEUED_LINES + 2):  # its thread has not begun
            lines.write(f"{number}\n")
        with lines:
            pass
    written = (tmp_path / "log").read_text().splitlines()
    assert written[:2] == ["2 log lines were lost here", "0"]
    assert written[-1] == str(MAX_QUEUED_LINES - 1)


def test_the_log_reports_lines_lost_during_a_blocked_write(monkeypatch: pytest.MonkeyPatch) -> None:
    lines, overflowed = LogWriter(-1), threading.Event()
    written: list[bytes] = []

    def write_whole(raw: bytes) -> None:
        if not written:  # the queue overflows before the first write returns
            for number in range(MAX_QUEUED_LINES + 2):
                lines.write(f"{number}\n")
            overflowed.set()
        written.append(raw)

    monkeypatch.setattr(lines, "_write_whole", write_whole)
    with lines:
        lines.write("first\n")
        assert overflowed.wait(10)
    assert written[:3] == [b"first\n", b"2 log lines were lost here\n0\n", b"1\n"]


class Endpoint:
    """An endpoint whose URL names its behaviour: good, late, dead or other."""

    def __init__(self, url: str) -> None:
        self.name, self.answer = url, url.removeprefix("http://")

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: object = ()) -> str:
        if "late" in self.answer and trio.current_time() < 30:
            raise endpoint_down(self.name, "connection refused")
        if self.answer == "dead":
            await trio.sleep_forever()
        return "0x7" if "other" in self.answer else "0x5"


@pytest.fixture
def endpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup, "connect", Endpoint)


async def reached(*names: str) -> tuple[float, list[str]]:
    """Return the time spent waiting for a chain's endpoints, and the progress messages."""
    lines: list[str] = []
    began = trio.current_time()
    await startup.until_reached(ChainId(5), [f"http://{name}" for name in names], lines.append)
    return trio.current_time() - began, lines


@pytest.mark.usefixtures("endpoints")
async def test_a_quorum_of_endpoints_is_enough(autojump_clock: object) -> None:
    took, lines = await reached("good", "dead", "good")
    assert took < 5
    assert lines == [""]


@pytest.mark.usefixtures("endpoints")
async def test_chains_that_come_later_are_waited_for(autojump_clock: object) -> None:
    took, lines = await reached("late", "dead", "good")
    assert 30 <= took < 40
    assert lines[0].startswith("1 of 3 endpoints answer: http://")
    assert lines[-1] == ""


@pytest.mark.usefixtures("endpoints")
async def test_an_endpoint_that_stays_down_is_checked_less_often(autojump_clock: object) -> None:
    took, lines = await reached("late")
    assert 30 <= took <= 35
    assert len(lines) <= 15


@pytest.mark.usefixtures("endpoints")
async def test_an_endpoint_of_another_chain_is_refused(autojump_clock: object) -> None:
    with pytest.raises(ExceptionGroup) as refused:
        await reached("good", "good", "other")
    assert refused.group_contains(ConfigError, match="serves chain 7, not 5")


@pytest.mark.slow
@pytest.mark.usefixtures("endpoints")
async def test_a_late_endpoint_of_another_chain_does_not_end_the_keeper(autojump_clock) -> None:
    lines: list[str] = []
    with trio.move_on_after(60):
        await startup.until_reached(ChainId(5), ["http://late-other"], lines.append)
    assert lines[-1].endswith("it serves chain 7, not 5")
