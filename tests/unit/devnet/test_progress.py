"""A devnet asks its keepers for their status only if it shows the answer."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from keeper.devnet import progress


@pytest.mark.parametrize(
    ("as_json", "finished", "lines"), [(False, False, 2), (False, True, 0), (True, True, 20)]
)
async def test_each_poll_gives_a_line(
    autojump_clock, monkeypatch, capsys, as_json, finished, lines
):
    monkeypatch.setenv("TTY_COMPATIBLE", "0")
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=trio.current_time))
    status = AsyncMock(side_effect=[{"final_view": at, "sealed_view": at} for at in range(20)])
    output = progress.Progress(as_json=as_json)
    output.finished = finished
    with trio.move_on_after(20.5):
        await output.watch(SimpleNamespace(keepers=[SimpleNamespace(status=status)]))
    assert len(capsys.readouterr().out.splitlines()) == status.await_count == lines
