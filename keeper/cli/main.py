"""The `keeper` command. It imports a subcommand's module only when that subcommand is used."""

import atexit
import gc
import os
import re
import sys
from difflib import get_close_matches
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

import typer
from typer.core import TyperGroup

from keeper import __version__
from keeper.cli.commands import COMMANDS, SECTIONS, SHORTCUTS, Command
from keeper.common.errors import ConfigError, FlowkeeperError, first_error
from keeper.common.text import printable

ABOUT = (
    "Flowkeeper is an open keeper network for cross-chain derivatives: collateral on one chain"
    " secures positions on another.\n\n"
    "Run a keeper: 'keeper init' creates its home, and 'keeper network join' posts its bond.\n\n"
    "Join a devnet: 'keeper devnet up --scenario arena --keep --dir net' starts one on local"
    " chains, and 'keeper network join net' joins it.\n\n"
    "Write a policy: 'keeper policy new' creates one, and 'keeper policy backtest' scores it.\n\n"
    "Trade: 'keeper trade page' serves the trader's page.\n\n"
    "Without a network: after 'keeper init --standalone', 'keeper guard' protects loans and hedges,"
    " and 'keeper venue add' adds a market of Aave or Morpho to liquidate on."
)
RECURSION_LIMIT = 1_000
"""Python's default limit. py_ecc, which eth-account imports, raises it to 100,000, and a deeply
nested response of an endpoint or plug-in would then overflow the C stack and end the process."""
GC_THRESHOLD = 20_000
"""Net new objects between two garbage collections: a few megabytes."""


class _Members(TyperGroup):
    """A group below the top level, which imports its commands on demand."""

    def __init__(self, name: str, entry: Command) -> None:
        super().__init__(name=name, help=entry.summary, no_args_is_help=True, rich_markup_mode=None)
        self._entry = entry

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the commands of the group's own module, and then its members."""
        if self._entry.module and not self.commands:
            self.commands = _load(self.name or "", self._entry).commands
        return [*self.commands, *self._entry.members]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        """Import one command's module and return the command."""
        if cmd_name in self._entry.members:
            return _load(cmd_name, self._entry.members[cmd_name])
        return self.commands.get(cmd_name) if cmd_name in self.list_commands(ctx) else None

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Suggest a command for a mistyped name."""
        if args[0] not in self._entry.members:
            _suggest(ctx, args[0], {name: name for name in self.list_commands(ctx)})
        return super().resolve_command(ctx, args)


class LazyGroup(TyperGroup):
    """The top-level group, which imports its commands on demand."""

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the command names in the order of the help page."""
        return list(COMMANDS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        """Import one command's module and return the command."""
        entry = COMMANDS.get(cmd_name)
        if entry is None:
            return None
        return _Members(cmd_name, entry) if entry.members else _load(cmd_name, entry)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Suggest a command for a mistyped name."""
        if module := SHORTCUTS.get(tuple(args[:2])):
            return args[0], _load(args[0], COMMANDS[args[0]]._replace(module=module)), args[1:]
        paths = {
            name: f"{group} {name}" for group, entry in COMMANDS.items() for name in entry.members
        }
        _suggest(ctx, args[0], paths | {name: name for name in COMMANDS})
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """List the commands by audience, without importing them."""
        width = max(len(name) for name in self.list_commands(ctx))
        for section, commands in SECTIONS.items():
            with formatter.section(section):
                formatter.write_dl(
                    [(name.ljust(width), command.summary) for name, command in commands.items()]
                )

    def invoke(self, ctx: Any) -> Any:
        """Run a command. A usage error quotes arguments, so remove the API keys of URLs from it."""
        matches = (re.search(r"[A-Za-z]{0,8}://.*", argument) for argument in ctx.args)
        urls = sorted((url[0] for url in matches if url), key=len, reverse=True)
        try:
            return super().invoke(ctx)
        except Exception as error:
            usage: Any = error  # the module of UsageError depends on the version of typer
            if hasattr(usage, "format_message"):
                from keeper.common.endpoint_url import redact_url

                for url in urls:
                    usage.message = usage.message.replace(url, redact_url(url))
                negative = re.fullmatch(r"-[0-9.]", getattr(usage, "option_name", ""))
                if negative and usage.ctx and usage.ctx.command_path.endswith("account order"):
                    usage.message = "a size is positive; add --short to open a short"
                    usage.possibilities = None
            raise


def _load(name: str, entry: Command) -> Any:
    return _built(name, import_module(f"keeper.cli.{entry.module}").app, entry.summary)


@cache
def _built(name: str, source: typer.Typer, summary: str) -> Any:
    command: Any = typer.main.get_command(source)
    import_module("py_ecc")  # now, because a command may import eth-account or web3 later
    sys.setrecursionlimit(RECURSION_LIMIT)
    command.name, command.short_help = name, summary
    _use_plain_help(command)
    _use_default_home(command)
    _hide_completion(command)
    return command


def _suggest(ctx: Any, typed: str, paths: dict[str, str]) -> None:
    """Fail with the path of a similar name. Typer suggests only imported commands."""
    unknown = paths.get(typed) != typed and not ctx.resilient_parsing
    if unknown and (similar := get_close_matches(typed.lower(), paths, 1)):
        ctx.fail(f"No such command {typed!r}. Did you mean {paths[similar[0]]!r}?")


def _use_plain_help(command: Any) -> None:
    """Print help as plain text, because Rich's tables truncate option names at 80 columns."""
    command.rich_markup_mode = None
    for param in command.params:
        _name_value(param)
    for subcommand in getattr(command, "commands", {}).values():
        # Click shortens a summary that it derives itself to one line, but wraps a given one.
        text = " ".join((subcommand.help or "").split("\n\n")[0].split())
        subcommand.short_help = subcommand.short_help or re.split(r"(?<=\.) ", text)[0]
        _use_plain_help(subcommand)


def _name_value(param: Any) -> None:
    """Show a placeholder instead of a Python type, and no default for a flag that is off."""
    if param.param_type_name == "argument":
        param.metavar = param.metavar or param.name.upper()
        param.display_type_rich = lambda **_: None  # Typer would append the type to the name
    elif param.is_flag:
        param.show_default = param.show_default and bool(param.default)
    elif not _has_choices(param):
        name = param.opts[0].lstrip("-").replace("-", "_").upper()
        param.metavar = param.metavar or name
        if param.multiple and "repeat" not in (param.help or "").lower():
            param.help = f"{param.help or ''} Repeatable.".lstrip()


def _has_choices(param: Any) -> bool:
    """Return whether the help lists an option's values. The attribute varies with Typer."""
    descriptor = getattr(param, "type_descriptor", None)
    return bool(descriptor.is_choice) if descriptor else hasattr(param.type, "choices")


def _hide_completion(command: Any) -> None:
    """Hide the shell completion options that Typer adds; `keeper --help` lists them once."""
    for param in command.params:
        if param.name in {"install_completion", "show_completion"}:
            param.hidden = True


def _use_default_home(command: Any) -> None:
    """Let every `--home` that defaults to the current directory fall back to the default home.

    A home is a keeper's directory of settings, keys and databases.
    """
    for param in command.params:
        if "--home" in param.opts and param.default == Path():
            param.callback, param.show_default = _resolve_home, False
            param.help = (
                "The keeper's directory. By default the current one if it has a keeper.toml,"
                " otherwise $KEEPER_HOME or ~/.flowkeeper."
            )
    for subcommand in getattr(command, "commands", {}).values():
        _use_default_home(subcommand)


def _resolve_home(context: Any, param: Any, value: Any) -> Any:
    if context.get_parameter_source(param.name).name != "DEFAULT":
        return value
    from keeper.settings.home import find_home  # `--version` should not load the settings

    return find_home()


app = typer.Typer(
    cls=LazyGroup,
    help=ABOUT,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    context_settings={"help_option_names": ["-h", "--help"]},
)


@app.callback(invoke_without_command=True)
def root(
    version: bool = typer.Option(False, "--version", help="Print the version and exit."),
) -> None:
    """Handle the options that precede a command."""
    if version:
        typer.echo(__version__)
        raise typer.Exit


def main() -> None:
    """Run the command; an expected error is one paragraph on stderr and status 1."""
    # Collections during the imports and at the exit would take a quarter of a short command's time.
    gc.set_threshold(GC_THRESHOLD)
    atexit.register(gc.freeze)
    try:
        if sys.argv[1:] != ["--version"]:  # it logs nothing, and structlog is slow to import
            from keeper.cli.common.logs import configure_command_logs

            configure_command_logs()
        app()
    except BaseException as error:  # noqa: BLE001  an unexpected error is raised again
        exit_with_error(error)


def exit_with_error(error: BaseException) -> NoReturn:
    """Print an expected error and exit with its status. Raise any other error again."""
    from errno import EDQUOT, ENOSPC

    cause = first_error(error)
    if isinstance(cause, KeyboardInterrupt):
        sys.exit(130)  # the shell convention for SIGINT
    if isinstance(cause, OSError) and cause.errno in (ENOSPC, EDQUOT):
        cause = ConfigError(  # a failed write names no file
            f"cannot write a file: {cause.strerror}",
            where=os.fsdecode(cause.filename or ""),
            remedy="free some disk space, and repeat the command",
        )
    elif isinstance(cause, OSError) and cause.filename is not None:
        cause = ConfigError(
            f"cannot access a file: {cause.strerror}",
            where=os.fsdecode(cause.filename),
            remedy="check its path and permissions",
        )
    if not isinstance(cause, FlowkeeperError):
        raise error
    lines = "\n".join(printable(line) for line in str(cause).split("\n"))
    typer.secho(f"error: {lines}", fg=typer.colors.RED, err=True)
    sys.exit(1)
