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


def test_accounts_are_listed_with_their_whole_id_or_address():
    account, owner = "0x" + "ab" * 32, "0x" + "cd" * 20
    row = {"id": account, "state": "fine", "health_ppm": 1_500_000, "where": "Base", "last": None}
    output = StringIO()
    Console(file=output, width=80).print(top._accounts([row, row | {"address": owner}]))
    assert output.getvalue().splitlines()[:3] == [
        f"●  {account}",
        "   health 1.50; Base",
        f"●  {owner}",
    ]
