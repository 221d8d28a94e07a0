"""Arguments, error handling and progress bars that the `keeper policy` commands share."""

import errno
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from traceback import walk_tb
from typing import Annotated, Any, Literal, Protocol

import typer
from rich.progress import Progress

from keeper.cli.common.options import with_options
from keeper.cli.common.output import console
from keeper.common.errors import ConfigError, LocalError
from policies.backtest.score import Score
from policies.data.series import ReadOptions
from policies.records.format import RecordError
from policies.sandbox.discovery import read_settings
from policies.sandbox.host import PolicyFault
from policies.sandbox.worker import decide


class ProgressCallback(Protocol):
    """Receives the progress of a job, and its total if that is known."""

    def __call__(self, label: str, done: int, total: int | None = None, /) -> None:
        """Show the progress."""
        ...


PolicyName = Annotated[
    str, typer.Argument(help="An installed name, module:Class, or NAME.py:Class.")
]
ConfigFile = Annotated[
    Path | None, typer.Option("--config", help="JSON or TOML file with the policy's settings.")
]
DataOption = Annotated[
    Path,
    typer.Option("--data", help="Directory with your downloaded price files for the named days."),
]
DecimalOption = Annotated[
    Literal["point", "comma"] | None,
    typer.Option("--decimal", help="The decimal separator."),
]
DatesOption = Annotated[
    Literal["day-first", "month-first"] | None,
    typer.Option("--dates", help="How to read dates such as 3/4/2024."),
]
SkipBad = Annotated[
    bool, typer.Option("--skip-bad", help="Leave out rows without a price or a time.")
]
ColumnOption = Annotated[
    list[str] | None,
    typer.Option("--column", help="Which column holds what, as destination=dest; repeatable."),
]


class CandlePath(StrEnum):
    """How the price moves inside a candle."""

    FIXED = "fixed"
    RANDOM = "random"


PathOption = Annotated[
    CandlePath,
    typer.Option(
        "--path",
        help="Inside a candle: random (drawn from --seed), or fixed (open, low, high, close).",
    ),
]


ClusterOption = Annotated[
    str,
    typer.Option("--on", help="Ray cluster to run on, ray://HOST:10001; `ray` starts one here."),
]
JobsOption = Annotated[int, typer.Option("--jobs", min=0, help="Processes; 0: one per core.")]


def check_page(html: Path | None) -> None:
    """Refuse a report's path before the work that produces the report."""
    if html is not None and not html.parent.is_dir():
        raise FileNotFoundError(errno.ENOENT, "there is no such folder", str(html.parent))
    if html is not None and html.is_dir():
        raise IsADirectoryError(errno.EISDIR, "the report needs the name of a file", str(html))


def read_options_of(
    market: Annotated[
        str,
        typer.Option(help="The file's market, such as BTC-USD, or which of its markets to use."),
    ] = "",
    decimal: DecimalOption = None,
    dates: DatesOption = None,
    skip_bad: SkipBad = False,
    columns: ColumnOption = None,
) -> ReadOptions:
    """Return the options for reading a price file."""
    return ReadOptions(market, decimal or "", dates or "", skip_bad, columns=tuple(columns or ()))


with_reading = with_options(read_options=read_options_of)


@contextmanager
def user_errors() -> Iterator[None]:
    """Turn an error of a plug-in, a record or a name into a one-line message."""
    try:
        yield
    except PolicyFault as fault:
        for note in getattr(fault, "__notes__", ()):  # its traceback and its last output
            typer.echo(note, err=True)
        raise LocalError(f"the policy failed: {fault}") from fault
    except RecordError as error:
        raise LocalError(str(error)) from error
    except OSError as error:
        _raise_if_from_policy(error)
        where = str(error.filename or "")
        raise ConfigError(error.strerror or str(error), where=where) from error
    except (LookupError, ValueError) as error:
        _raise_if_from_policy(error)
        raise ConfigError(str(error)) from error


def _raise_if_from_policy(error: Exception) -> None:
    """Let the exception of a policy that runs in this process keep its traceback."""
    if any(frame.f_code is decide.__code__ for frame, _ in walk_tb(error.__traceback__)):
        raise error


def protect_inputs(outputs: Iterable[Path | None], inputs: Iterable[Path | str | None]) -> None:
    """Refuse to write a result over a file that the command reads.

    Raises:
        ConfigError: an output is one of the inputs, under any name.
    """
    read = [path for path in inputs if path and Path(path).is_file()]
    for output in outputs:
        if output is not None and output.exists() and any(map(output.samefile, read)):
            raise ConfigError(
                "the result would overwrite an input of this command",
                where=str(output),
                remedy="choose another name for the result",
            )


def read_config(path: Path | None) -> dict[str, Any]:
    """Return a policy's configuration from a JSON or TOML file, or an empty one."""
    return {} if path is None else read_settings(path)


def with_progress[T](total: int | None, as_json: bool, work: Callable[[ProgressCallback], T]) -> T:
    """Run `work`, showing its progress on stderr unless the output is JSON.

    `total` is used for steps that report no total of their own.
    """
    if as_json:
        return work(lambda _label, _done, _total=None: None)
    bars: dict[str, Any] = {}
    with Progress(
        *Progress.get_default_columns(), console=console(err=True), transient=True
    ) as display:

        def step(label: str, done: int, step_total: int | None = None) -> None:
            if label not in bars:
                bars[label] = display.add_task(label, total=step_total or total)
            display.update(bars[label], completed=done)

        return work(step)


def print_policy_output(scores: Sequence[Sequence[Score]]) -> None:
    """Write the policies' own output to stderr, so that it never mixes with the result."""
    for first, *_ in scores:
        if first.prints:
            typer.echo(f"printed by {first.policy}:\n{first.prints.rstrip()}", err=True)
