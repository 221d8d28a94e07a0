"""`keeper run` reloads on SIGHUP, and stops only when its open bids have ended."""

import signal

import pytest
import trio
import trio.testing

from keeper.cli.run import _Signals
from keeper.node.reload import REQUEST_FILE
from tests.support.timeouts import fail_after


@pytest.mark.parametrize("second_signal", [False, True])
async def test_a_stop_waits_until_the_bids_end_or_a_second_signal(tmp_path, second_signal):
    signals, work, asked = _Signals(tmp_path, reloads=True), ["1 commitment"], trio.Event()
    signals.policies.open_work = lambda: asked.set() or "".join(work)

    async def keeper():
        await trio.testing.wait_all_tasks_blocked()
        signal.raise_signal(signal.SIGHUP)
        signal.raise_signal(signal.SIGTERM)
        await asked.wait()
        await trio.testing.wait_all_tasks_blocked()
        (tmp_path / "still running").touch()
        signal.raise_signal(signal.SIGINT) if second_signal else work.clear()
        await trio.sleep_forever()

    with fail_after(10):
        await signals.run(keeper)
    assert {path.name for path in tmp_path.iterdir()} == {REQUEST_FILE, "still running"}
