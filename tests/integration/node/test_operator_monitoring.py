"""A real Prometheus loads the alert rules, fires them, and answers every panel's query."""

import json
import re
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import yaml

from keeper.devnet.chains import free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.node.api.status import Health, StatusRoutes
from keeper.web.server import Server
from tests.support.generated import prometheus_files as monitoring
from tests.support.generated.reference_pages import declared
from tests.support.liquidator.new_user import PASSWORD, lines, newcomer
from tests.support.models.clearing import A
from tests.support.pages.dashboard import DashboardFixture
from tests.support.timeouts import fail_after

DEPLOY = Path(__file__).resolve().parents[3] / "scripts" / "deploy"
GENERATED = {"alerts.yml": monitoring.rules, "dashboard.json": monitoring.dashboard}
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@pytest.mark.parametrize("name", GENERATED)
def test_a_generated_file_is_current(name: str, request: pytest.FixtureRequest) -> None:
    path, text = DEPLOY / name, json.dumps(GENERATED[name](), indent=1, ensure_ascii=False) + "\n"
    if request.config.getoption("--update"):
        path.write_text(text)
    assert path.read_text() == text, "run pytest with --update"


def test_every_panel_queries_an_existing_metric() -> None:
    known = {"keeper_log_lost_lines", *declared()}
    for _, _, _, query, _ in monitoring.PANELS:
        names = set(re.findall(r"keeper_\w+", query))
        assert names, query
        for name in names:  # the client library appends `_total` to a counter's name
            assert name in known or name.removesuffix("_total") in known, query


@contextmanager
def prometheus(folder: Path, target: int) -> Iterator[int]:
    """Run Prometheus over one keeper, with the rules of scripts/deploy; yield its port."""
    if shutil.which("prometheus") is None or shutil.which("promtool") is None:
        pytest.skip("no prometheus and promtool on the PATH")
    shutil.copy(DEPLOY / "alerts.yml", folder)
    settings = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
    settings["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    settings["scrape_configs"][0]["static_configs"] = [{"targets": [f"127.0.0.1:{target}"]}]
    (folder / "prometheus.yml").write_text(yaml.safe_dump(settings))
    subprocess.run(
        ["promtool", "check", "config", folder / "prometheus.yml"], check=True, capture_output=True
    )
    port = free_port()
    process = subprocess.Popen(
        [
            "prometheus", f"--config.file={folder / 'prometheus.yml'}",
            f"--storage.tsdb.path={folder / 'data'}", f"--web.listen-address=127.0.0.1:{port}",
        ],
        stderr=subprocess.DEVNULL,
    )  # fmt: skip
    try:
        yield port
    finally:
        process.terminate()
        process.wait(20)


def ask(port: int, path: str, **query: str) -> Any:
    url = f"http://127.0.0.1:{port}/api/v1/{path}?{urllib.parse.urlencode(query)}"
    try:
        with DIRECT.open(url, timeout=5) as answer:
            return json.load(answer)["data"]
    except urllib.error.HTTPError as error:  # it listens, and is not ready
        error.close()
        raise


async def firing(port: int) -> set[str]:
    """Return the names of alerts that fire, once there are any."""
    with fail_after(90):
        while True:
            try:
                response = await trio.to_thread.run_sync(ask, port, "alerts")
            except OSError:  # it has not begun to listen
                response = {"alerts": []}
            names = {a["labels"]["alertname"] for a in response["alerts"] if a["state"] == "firing"}
            if names:
                return names
            await trio.lowlevel.checkpoint()
            await trio.sleep(0.2)


@pytest.mark.anvil
async def test_a_running_keeper_whose_chain_is_gone_fires_its_alert(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The keeper has a venue, because it polls a chain that nothing reads only every 20 minutes."""
    monkeypatch.setenv("KEEPER_PASSWORD", PASSWORD)
    _, init, add_venue, _ = lines()
    async with newcomer(anvil_binary, tmp_path) as user:
        await user.types(user.init(init))
        await user.types(add_venue)
        anvil, keeper = user.made.harness.anvil, KeeperProcess(0, tmp_path / "keeper", user.port, 0)
        await anvil.rpc.call("evm_setIntervalMining", [1])  # an old head would keep it unready
        await keeper.start()
        try:
            with fail_after(60):
                while not (readiness := await keeper.ready()) or not readiness["ready"]:  # noqa: ASYNC110
                    await trio.sleep(0.1)
            with prometheus(tmp_path, keeper.http_port) as prometheus_port:
                await anvil.stop()
                with fail_after(90):
                    while "KeeperChain" not in await firing(prometheus_port):  # noqa: ASYNC110
                        await trio.sleep(0.2)
        finally:
            await keeper.stop()


async def test_a_fault_fires_its_alert_and_every_panel_is_answered(tmp_path: Path) -> None:
    dashboard = DashboardFixture(tmp_path)
    routes = StatusRoutes("live", dashboard.metrics, lambda: Health(()), ()).routes()
    server = Server("127.0.0.1", free_port(), routes)
    dashboard.chain_errors[A] = "no new block for 12 s"
    for _ in range(4):
        dashboard.poll()
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        with prometheus(tmp_path, server.port) as port:
            assert await firing(port) == {"KeeperChain"}
            for title, _, _, query, _ in monitoring.PANELS:
                response = await trio.to_thread.run_sync(
                    lambda q=query: ask(port, "query", query=q)
                )
                assert response["resultType"] == "vector", title
        nursery.cancel_scope.cancel()
