"""`keeper top` while the keeper is unreachable."""

from io import StringIO
from unittest.mock import Mock

import pytest
from rich.console import Console

from keeper.cli import top
from keeper.common.errors import UnreachableError


def test_the_last_screen_stays_below_the_warning(monkeypatch):
    answers = [("second screen", ()), UnreachableError("down"), KeyboardInterrupt]
    monkeypatch.setattr(top, "_fetch_overview", Mock(side_effect=answers))
    monkeypatch.setattr(top, "render", lambda overview, _: overview)
    monkeypatch.setattr(top, "REFRESH_S", 0)
    output = StringIO()
    console = Console(file=output, force_terminal=True, _environ={"TERM": "xterm"})
    with pytest.raises(KeyboardInterrupt):
        top._watch(None, 1, console, "first screen")
    assert "second screen" in output.getvalue().partition("does not respond")[2]
