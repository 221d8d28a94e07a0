"""A command that runs in a test's event loop ends as it does in `keeper.cli.main.main`."""

import io

import pytest
import trio
import typer

from keeper.common.errors import ConfigError
from tests.support.in_process import USAGE_STATUS, run_command


async def ending(error: BaseException | None, *words: str) -> tuple[int, str]:
    """Return the status and the stderr of a command whose event loop raises an error."""
    app, notes = typer.Typer(rich_markup_mode=None), io.StringIO()

    async def work() -> None:
        await trio.lowlevel.checkpoint()
        if error is not None:
            raise error

    app.command()(lambda: trio.run(work))
    return await run_command(app, words, io.StringIO(), notes), notes.getvalue()


async def test_a_command_ends_with_its_own_status() -> None:
    assert await ending(None) == (0, "")
    assert await ending(typer.Exit(3)) == (3, "")


async def test_an_expected_error_of_a_nursery_is_printed() -> None:
    error = ConfigError("no such chain", where="keeper.toml", remedy="add it")
    assert await ending(ExceptionGroup("", [error])) == (1, f"error: {error}\n")


async def test_a_missing_file_is_an_expected_error() -> None:
    status, notes = await ending(FileNotFoundError(2, "No such file", "lost.json"))
    assert status == 1
    assert notes.startswith("error: cannot access a file")


async def test_an_unknown_option_is_a_usage_error() -> None:
    status, notes = await ending(None, "--unknown")
    assert status == USAGE_STATUS
    assert notes.startswith("Usage: keeper ")


async def test_an_unexpected_error_fails_the_test() -> None:
    with pytest.raises(KeyError):
        await ending(KeyError("a bug"))
