"""`keeper top` while the keeper is unreachable."""

from io import StringIO
from unittest.mock import Mock

from rich.console import Console

from keeper.cli import top
from keeper.common.errors import UnreachableError


def overview(title):
    empty = {"say": "", "rows": []}
    verdict = {"state": "fine", "title": title, "why": "", "todo": []}
    return {"node": {"name": "one"}, "verdict": verdict, "positions": empty, "history": empty}


def test_the_last_screen_stays_below_the_warning(monkeypatch, tmp_path):
    answers = [overview("first screen"), {"rows": []}, overview("second screen"), {"rows": []}]
    answers += [UnreachableError("down"), KeyboardInterrupt]
    output = StringIO()
    console = Console(file=output, force_terminal=True, _environ={"TERM": "xterm"})
    monkeypatch.setattr(top.config, "load", Mock())
    monkeypatch.setattr(top, "ask_keeper", Mock(side_effect=answers))
    monkeypatch.setattr(top, "console", lambda: console)
    monkeypatch.setattr(top, "REFRESH_S", 0)
    top.top(tmp_path)
    assert "second screen" in output.getvalue().partition("does not respond")[2]


def test_accounts_are_listed_with_their_whole_id_or_address():
    account, owner = "0x" + "ab" * 32, "0x" + "cd" * 20
    row = {"id": account, "state": "fine", "health_ppm": 1_500_000, "where": "Base", "last": None}
    output = StringIO()
    screen = top.render(overview("Fine"), [row, row | {"address": owner}])
    Console(file=output, width=80).print(screen)
    assert output.getvalue().partition("Positions")[2].splitlines()[1:4] == [
        f"●  {account}",
        "   health 1.50; Base",
        f"●  {owner}",
    ]
