"""From a fault to one message on a receiver, and one when it is over."""

from pathlib import Path

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.metrics import Metrics
from keeper.node.dashboard.overview import POLL_S
from keeper.node.monitoring.notifier import Notifier
from keeper.settings.sections import Notify
from tests.support.models.clearing import A
from tests.support.pages.dashboard import DashboardFixture
from tests.support.servers.alert_receiver import Receiver

pytestmark = pytest.mark.filterwarnings("ignore:'imghdr' is deprecated:DeprecationWarning")


@pytest.fixture
def receiver():
    server = Receiver()
    yield server
    server.close()


async def test_a_fault_and_its_recovery_each_send_one_message(
    tmp_path: Path, receiver: Receiver
) -> None:
    notifier = Notifier(Notify((receiver.url,)), Metrics())
    dashboard = DashboardFixture(tmp_path, notifier=notifier)

    def looks(seconds: float) -> None:
        for _ in range(int(seconds / POLL_S)):
            dashboard.poll(POLL_S)

    async def next_message() -> dict[str, str]:
        return await trio.to_thread.run_sync(receiver.got.get, True, 20)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        dashboard.poll()
        dashboard.chain_errors[A] = "no new block for 12 s"
        looks(15)
        first = await next_message()
        looks(60)
        dashboard.chain_errors.clear()
        looks(25)
        second = await next_message()
        looks(60)
        nursery.cancel_scope.cancel()
    assert receiver.got.empty()
    assert first["title"] == "Keeper 0x6464…6464, live mode: A chain cannot be read"
    assert first["message"].splitlines() == [
        "Chain 31501: no new block for 12 s.",
        "Check its endpoints: keeper doctor",
    ]
    assert second["title"] == "Keeper 0x6464…6464, live mode: The chain is read again"
    assert second["type"] == "success"


def test_the_test_notification_names_its_receivers(tmp_path: Path, receiver: Receiver) -> None:
    base = '[node]\nmode = "off"\n[p2p]\nlisten = "/ip4/127.0.0.1/tcp/1"\n[http]\nport = 1\n'
    base += '[chains.1]\nrpc = ["http://127.0.0.1:1"]\n'
    (tmp_path / "keeper.toml").write_text(base + f'[notify]\nurls = ["{receiver.url}"]\n')
    done = CliRunner().invoke(app, ["notify", "test", "--home", str(tmp_path)])
    assert (done.exit_code, receiver.got.get()["title"]) == (0, "Flowkeeper: a test")
    assert "accepted" in done.output
    receiver.status = 500
    done = CliRunner().invoke(app, ["notify", "test", "--home", str(tmp_path)])
    assert done.exit_code == 1
    (tmp_path / "keeper.toml").write_text(base + '[notify]\nurls = ["carrier-pigeon://x"]\n')
    done = CliRunner().invoke(app, ["notify", "test", "--home", str(tmp_path)])
    assert "not a supported notification URL" in str(done.exception)
