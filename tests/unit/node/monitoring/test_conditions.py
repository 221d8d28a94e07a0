"""Every surface of both kinds of node shows the same conditions."""

import ast
import json
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from msgspec import structs

from keeper.chain.port import Fees
from keeper.common.condition import State, bad, ok, unknown
from keeper.network.node import Node
from keeper.node.monitoring import gas_balance, heartbeat, notifier
from keeper.node.monitoring.alerts import NEVER_S, Readiness, Urgency
from keeper.node.monitoring.conditions import Monitor, alerts_of, readiness
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.settings import config, home, network
from keeper.settings.parameters import Parameters
from keeper.settings.sections import Notify
from keeper.standalone.node import StandaloneNode
from keeper.standalone.services import register_services
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of
from keeper.venues.deployments import section_of
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.conditions import Reports
from tests.support.models.clearing import NETWORK, A, B
from tests.support.servers.transport import json_response, replace_transport
from tests.support.shared_data import ROOT

RELEASED_REASONS = {
    "chain", "chain_behind", "component", "database", "disk", "duty", "duty_late", "gas", "guard",
    "held_back", "no_final_view", "no_sealed_view", "outdated", "peers", "policy", "signer",
    "starting", "stopping", "unmined", "unwritten", "venue", "{subject}",
}  # fmt: skip
RELEASED_NOTES = {
    "behind", "breaker", "chain_waits", "clock", "endpoint", "guard", "last_seal", "liquidated",
    "little_disk", "little_gas", "logs_unconfirmed", "no_view_yet", "notify", "policy",
    "standby", "votes_missing", "wait_{subject}",
}  # fmt: skip
SETTLE_S = 27
"""Longer than any alert takes to be raised or resolved."""


@dataclass
class Operator:
    """Sees a node from outside."""

    node: Node | StandaloneNode
    reports: Reports = field(default_factory=Reports)
    messages: list[str] = field(default_factory=list)
    heartbeats: int = 0

    def get(self, path):
        response = (self.node.status.routes() | self.node.overview.routes())[path]("")
        return response.body.decode() if path == "/metrics" else json.loads(response.body)

    async def sees(self, condition):
        """Report one condition, and return what every surface shows."""
        self.reports.current, self.messages[:] = [condition], []
        await trio.sleep(SETTLE_S)
        before = self.heartbeats
        await trio.sleep(2 * heartbeat.INTERVAL_S)
        ready, verdict = self.get("/readyz"), self.get("/overview")["verdict"]
        entries = {
            key: [[entry["code"], entry["text"]] for entry in ready[key]]
            for key in ("reasons", "notes")
        }
        assert self.get("/status")["health"] == {"ready": ready["ready"], **entries}
        assert (self.heartbeats > before) is ready["ready"]
        lines = self.get("/metrics").splitlines()
        return entries | {
            "dashboard": (verdict["state"], verdict["title"]),
            "messages": [title.partition(": ")[2] for title in self.messages],
            "metrics": [line for line in lines if line.startswith("keeper_trouble{")],
        }


def build(folder: Path, kind: str) -> Node | StandaloneNode:
    file = folder / "network.json" if kind == "member" else None
    if file:
        spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
        file.write_text(json.dumps(spec.to_json()))
    keys = home.create(
        folder / "home", file, dict.fromkeys((A, B), ("http://127.0.0.1:9",)), "pw", mode="live",
        p2p_port=4001 if file else None, http_port=9640, work=TEST_KDF_COST,
    )  # fmt: skip
    notify = Notify(("json://127.0.0.1:9",), least="soon", heartbeat="http://127.0.0.1:9/alive")
    settings = structs.replace(config.load(folder / "home"), notify=notify)
    if file:
        return Node(
            settings,
            network.load(settings.network_file),
            keys,
            TEST_KDF_COST,
            register_services=register_services,
        )
    venues = {"aave": section_of("aave_v3@ethereum") | {"chain": A}}
    return StandaloneNode(structs.replace(settings, venues=venues), keys)


@asynccontextmanager
async def watched(folder, kind, monkeypatch):
    """Run a node's dashboard and heartbeat, whose requests the operator receives."""
    operator = Operator(node := build(folder, kind))

    async def answer(request):
        operator.heartbeats += 1
        return json_response("OK")

    def deliver(urls, title, body, level):
        operator.messages.append(title)
        return notifier.MessageOutcome.ACCEPTED

    async def inline(function, *arguments, **_):
        return function(*arguments)

    replace_transport(monkeypatch, answer)
    monkeypatch.setattr(notifier, "receivers_of", list)
    monkeypatch.setattr(notifier, "deliver", deliver)
    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    with closing(node.store), closing(node.services), closing(node.recorder):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.overview.run)
            nursery.start_soon(node.heartbeat.run)
            yield operator
            nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("node", ["standalone", "member"])
async def test_every_kind_of_condition_agrees_on_all_surfaces(
    node, tmp_path, monkeypatch, autojump_clock
):
    works = ("fine", "Your keeper works.")
    async with watched(tmp_path, node, monkeypatch) as operator:
        operator.node.monitor.reporters[:] = [operator.reports]
        for name, kind in ALERT_KINDS.items():
            entry = [[kind.code.format(subject="x"), "it is so"]]
            fails = kind.readiness is not Readiness.NOTE
            is_raised = kind.raise_after_s != NEVER_S
            is_sent = is_raised and kind.urgency in (Urgency.ACT, Urgency.SOON)
            seen = await operator.sees(bad(name, "x", "it is so"))
            assert seen == {
                "reasons": entry * fails,
                "notes": entry * (not fails),
                "dashboard": works if kind.urgency is Urgency.INFO else (kind.urgency, kind.title),
                "messages": [kind.title.removesuffix(".")] * is_sent,
                "metrics": [f'keeper_trouble{{about="x",kind="{name}"}} 1.0'] * is_raised,
            }, name
            assert not (fails and seen["dashboard"] == works), name
            if name != "starting":  # it ends with the first results of the other checks
                held = await operator.sees(unknown(name, "x"))
                assert (held["messages"], held["metrics"]) == ([], seen["metrics"]), name
            assert await operator.sees(ok(name, "x")) == {
                "reasons": [],
                "notes": [],
                "dashboard": works,
                "messages": [kind.resolved] * is_sent,
                "metrics": [],
            }, name


@pytest.mark.slow
@pytest.mark.parametrize("node", ["standalone", "member"])
async def test_a_node_that_has_read_nothing_is_green_nowhere(
    node, tmp_path, monkeypatch, autojump_clock
):
    async with watched(tmp_path, node, monkeypatch) as operator:
        seen = await operator.sees(ok("slow"))
        assert operator.heartbeats == 0
        assert seen["dashboard"] == ("act", "A chain cannot be read.")
        assert "component" not in dict(seen["reasons"])
        checked = {one.kind for one in operator.node.monitor.conditions()}
        assert {"signer", "disk", "unwritten", "unmined", "clock", "notify", "slow"} <= checked


@pytest.mark.slow
@pytest.mark.parametrize("node", ["standalone", "member"])
async def test_a_keeper_that_cannot_pay_for_liquidations_is_not_ready(
    node, tmp_path, monkeypatch, autojump_clock
):
    async def read(chain, calls, balances):
        held = [0 if chain.id == A and account == urgent else 10**18 for account in balances]
        return Mock(timestamp=0, base_fee=1, balances=held)

    monkeypatch.setattr(gas_balance, "read", read)
    async with watched(tmp_path, node, monkeypatch) as operator, trio.open_nursery() as nursery:
        keeper = operator.node
        urgent = account_of(keeper.keys, SenderRole.URGENT)
        for chain in keeper.chains.values():
            monkeypatch.setattr(chain, "fees", AsyncMock(return_value=Fees(1, 1)))
        assert keeper.gas in keeper.monitor.reporters
        keeper.monitor.reporters[:] = [keeper.gas]
        nursery.start_soon(keeper.gas.run)
        seen = await operator.sees(ok("slow"))
        nursery.cancel_scope.cancel()
    assert ([code for code, _ in seen["reasons"]], operator.heartbeats) == (["gas"], 0)
    assert seen["messages"] == ["Your keeper lacks gas"]


def test_a_missing_first_result_is_shown_as_starting():
    for name, kind in ALERT_KINDS.items():
        waiting = [unknown(name, "x", "it is not read yet")]
        fails = kind.readiness is not Readiness.NOTE
        assert readiness(waiting).ready is not fails, name
        assert [alert.kind for alert in alerts_of(waiting)] == ["starting"] * fails, name


def test_a_component_can_tolerate_only_the_kinds_that_the_table_leaves_to_it():
    for name, kind in ALERT_KINDS.items():
        health = readiness([bad(name, "x", "it is so", tolerated=True)])
        assert health.ready is (kind.readiness is not Readiness.FAILS), name


def test_the_released_codes_keep_their_effect():
    def codes(*effects):
        return {kind.code for kind in ALERT_KINDS.values() if kind.readiness in effects}

    assert codes(Readiness.FAILS, Readiness.MAY_FAIL) >= RELEASED_REASONS
    assert codes(Readiness.NOTE, Readiness.MAY_FAIL) >= RELEASED_NOTES


@pytest.mark.slow
def test_every_kind_that_the_source_reports_has_a_row():
    reported = set()
    for path in (ROOT / "keeper").rglob("*.py"):
        if "keeper.common.condition import" in (text := path.read_text()):
            reported |= {
                node.args[0].value
                for node in ast.walk(ast.parse(text))
                if isinstance(node, ast.Call)
                and getattr(node.func, "id", "") in ("bad", "check", "Condition")
                and isinstance(node.args[0], ast.Constant)
            }
    assert {"quorum", "signer"} <= reported <= ALERT_KINDS.keys()


async def test_a_failing_check_is_reported_and_hides_no_other():
    monitor = Monitor([Reports([bad("misspelt", "", "so")]), Reports([bad("disk", "", "full")])])
    failed, disk = monitor.conditions()
    assert (failed.kind, failed.state, disk.kind) == ("component", State.BAD, "disk")
    assert "no row for 'misspelt'" in failed.cause


def test_a_long_cause_is_not_cut_within_a_number():
    (alert,) = alerts_of([bad("degraded", "", "$16,000 " * 100)])
    assert alert.cause == "$16,000 " * 49 + "[…]"
