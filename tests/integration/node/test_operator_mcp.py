"""An assistant asks a keeper why something happened, and gets the signed state with the answer."""

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.cli.mcp import parse_time, server_of
from keeper.devnet.chains import free_port
from keeper.margin.audit.proof import fault, loads
from keeper.node.api.status import Health, StatusRoutes
from keeper.node.supervisor import locked
from keeper.settings import config
from keeper.web.server import Server
from policies.records.format import RecordWriter, Sealed
from tests.support.pages.dashboard import DashboardFixture
from tests.unit.node.live_config import FILE


def test_common_time_formats_are_accepted() -> None:
    now = datetime(2026, 3, 1, 15, 0, tzinfo=UTC)
    assert parse_time("14:02", now) == datetime(2026, 3, 1, 14, 2, 59, tzinfo=UTC)
    assert parse_time("16:30", now) == datetime(2026, 2, 28, 16, 30, 59, tzinfo=UTC)
    assert parse_time("2026-03-01T14:02+01:00", now).hour == 14
    with pytest.raises(ValueError, match="noon"):
        parse_time("noon", now)


async def test_an_assistant_gets_an_explanation_with_its_proof(tmp_path: Path) -> None:
    from mcp import Client  # slow to import, and every worker collects this file

    dashboard = DashboardFixture(tmp_path)
    dashboard.poll()
    dashboard.liquidate()

    at = datetime.fromtimestamp(dashboard.now, UTC).isoformat()
    view = dashboard.env.snapshot.header.view
    (tmp_path / "records").mkdir()
    with RecordWriter(tmp_path / "records" / "record-000001.fkrec") as record:
        record.append(Sealed(view, int(dashboard.now * 1000), b"", b"", b""))

    def converse(port: int) -> dict[str, Any]:
        text = FILE.replace("port = 1\n", f"port = {port}\n")
        (tmp_path / "keeper.toml").write_text(text)
        server = server_of(config.load(tmp_path))

        async def ask() -> dict[str, Any]:
            async with Client(server) as client:
                answers = {}
                for tool in (await client.list_tools()).tools:
                    assert tool.annotations.read_only_hint
                for name, arguments in (
                    ("how_things_stand", {}),
                    ("what_happened", {}),
                    ("account", {"identity": "0x" + dashboard.liquidated.hex()}),
                    ("agreed_state", {"at": at}),
                    ("liquidations_at", {"at": at}),
                ):
                    answer = await client.call_tool(name, arguments)
                    assert not answer.is_error, answer
                    answers[name] = json.loads(answer.content[0].text)
                return answers

        with locked(tmp_path):  # as `keeper run` does
            return asyncio.run(ask())

    status = StatusRoutes(
        "live", dashboard.metrics, lambda: Health(()), (), lambda: dashboard.snapshots
    )
    routes = status.routes() | dashboard.overview.routes()
    async with trio.open_nursery() as nursery:
        server = Server("127.0.0.1", free_port(), routes)
        await nursery.start(server.run)
        answers = await trio.to_thread.run_sync(converse, server.port)
        nursery.cancel_scope.cancel()
    assert answers["how_things_stand"]["verdict"]["title"] == "Your keeper works."
    assert "liquidated" in answers["what_happened"]["rows"][0]["text"]
    assert answers["account"]["proofs"]
    assert answers["agreed_state"]["sealed"]
    assert answers["agreed_state"]["view"] == view
    then = answers["liquidations_at"]
    assert then["answer"].startswith("Nothing could be liquidated: no account was below its limit.")
    (proof,) = map(loads, then["proof"])
    assert (fault(proof, lambda _: True), proof.view) == (None, view)
    assert bool(proof.proof) == bool(dashboard.env.snapshot.decisions), "empty: nothing was decided"
    assert "the header is not" in str(
        fault(
            replace(proof, header=replace(proof.header, values=(*proof.header.values[:-1], 7))),
            lambda _: True,
        )
    )
