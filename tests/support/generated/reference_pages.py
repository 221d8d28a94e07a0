"""The generated pages of docs/: commands, reasons, metrics, alerts and the HTTP API."""

import ast
import inspect
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from enum import StrEnum
from functools import cache
from types import UnionType
from typing import Any, Union, get_args, get_origin

import msgspec
import typer

from keeper.cli.commands import SECTIONS
from keeper.cli.main import app
from keeper.common.json_object import ApiObject, Json
from keeper.common.reasons import TEXTS
from keeper.guard import status as guard_objects
from keeper.liquidator import objects as venue_objects
from keeper.network import objects as network_objects
from keeper.network.live import objects as live_objects
from keeper.node.api import objects as node_objects
from keeper.node.dashboard import objects as dashboard_objects
from keeper.node.monitoring.alerts import NEVER_S, AlertKind, Urgency
from keeper.node.monitoring.kinds import KIND_GROUPS
from keeper.snapshot.queries import objects as snapshot_objects
from keeper.standalone import objects as standalone_objects
from p2p.scoring import POINTS, REJECTED_POINTS
from tests.support.shared_data import ROOT

EVERYWHERE = ("help", "home", "as_json", "install_completion", "show_completion")
"""Options that the page's first lines explain."""


def commands() -> str:
    """Return docs/reference/cli.md: every command with its arguments and options."""
    by_name = dict(below(typer.main.get_command(app), "keeper"))
    options = {name: _options(command) for name, command in by_name.items()}
    shared = _shared(options.values())
    members = {
        f"{group} {name}"
        for group, parent in SECTIONS["Networks"].items()
        for name in parent.members
    }
    lines = [
        "# Commands",
        "",
        "This page is generated from `keeper COMMAND --help`. Every command that prints data takes",
        "`--json`, and `--home` selects the keeper's *home*, the directory with its settings, keys",
        "and databases.",
        "",
        "A *named day* is a day of prices from `keeper policy days`. ppm and ppb are parts per",
        "million and billion. The [glossary](glossary.md) defines the other terms.",
        "",
        "## Values",
        "",
        "| Placeholder | Examples | A bare number is |",
        "|---|---|---|",
        "| `CHAIN` | `8453`, `base` | a chain ID |",
        "| `DURATION` | `90s`, `10m`, `1h30m`, `7d` | seconds; days for `--days` |",
        "| `HEALTH` | `1.15` | a health factor; an integer is ppm in `trade flow` |",
        "| `PERCENT` | `2%`, `0.5%` | percent, unless the option names ppm or ppb |",
        "| `AMOUNT` | `1250.5`, `1,250.5`, `1_250.5` | in the unit that the option names |",
        "",
        "## Shared options",
        "",
        "These options have the same meaning in every command that lists them after *Shared*.",
        "",
        *sorted(shared),
        "",
    ]
    for name, command in by_name.items():
        if hasattr(command, "list_commands"):
            lines += [f"{_heading(name)} {name}", "", _line(command.short_help or command.help), ""]
            continue
        if name.count(" ") == 1 or name.removeprefix("keeper ") in members:
            lines += [f"{_heading(name)} {name}", ""]
        arguments = [p for p in command.params if p.param_type_name == "argument"]
        shown = " ".join([name, *(_argument(p) for p in arguments)])
        lines += [f"**`{shown}`** — {_line(command.help)}", ""]
        rows = [f"- `{_argument(p)}` {_line(p.help)}" for p in arguments if p.help]
        rows += [row for _, row in options[name] if row not in shared]
        if flags := [f"`{flag}`" for flag, row in options[name] if row in shared]:
            rows.append(f"- Shared: {', '.join(flags)}")
        lines += [*rows, ""] if rows else []
    return "\n".join(lines)


def _heading(name: str) -> str:
    return "#" * (1 + name.count(" "))


def _options(command: Any) -> list[tuple[str, str]]:
    """Return the flag and the page's row for each of a command's options."""
    return [
        (p.opts[0], f"- `{_option(p)}` {_line(p.help)}".rstrip())
        for p in command.params
        if p.param_type_name == "option" and not p.hidden and p.name not in EVERYWHERE
    ]


def _shared(options: Iterable[list[tuple[str, str]]]) -> set[str]:
    """Return the rows that five or more commands repeat, at most one for each flag."""
    rows: dict[str, str] = {}
    for (flag, row), count in Counter(
        option for command_options in options for option in command_options
    ).most_common():
        if count >= 5:
            rows.setdefault(flag, row)
    return set(rows.values())


def below(group: Any, name: str) -> Iterator[tuple[str, Any]]:
    """Return every command below a group with its full name. `Any`, because typer bundles click."""
    context = typer.Context(group)
    for subcommand in group.list_commands(context):
        command = group.get_command(context, subcommand)
        if command.hidden:
            continue
        yield f"{name} {subcommand}", command
        if hasattr(command, "list_commands"):
            yield from below(command, f"{name} {subcommand}")


def _line(text: str | None) -> str:
    """Return the first paragraph on one line."""
    return " ".join((text or "").split("\n\n")[0].split())


def _argument(parameter: Any) -> str:
    name = (parameter.metavar or parameter.name.upper()).strip("[]")
    return name if parameter.required else f"[{name}]"


def _option(option: Any) -> str:
    names = ", ".join((*option.opts, *option.secondary_opts))
    if option.is_flag:
        return names
    value = option.default
    no_default = value in (None, "", (), []) or callable(value) or str(value) == "."
    no_default = no_default or not option.show_default  # the help then describes it
    placeholder = option.metavar or max(option.opts, key=len).lstrip("-").replace("-", "_").upper()
    return f"{names} {placeholder}" + ("" if no_default else f" = {value}")


def reasons() -> str:
    """Return docs/reference/reason-codes.md: every code with what it means and what to do."""
    lines = [
        "# Reason codes",
        "",
        "This page is generated. A keeper reports these codes when it drops a message, rejects an",
        "answer or abandons a transaction: in logs, `/status`, metrics and `keeper audit view`.",
        "",
        "The codes come from [consensus](../explanation/consensus.md), [threshold",
        "signing](../explanation/threshold-signing.md), [light",
        "clients](../explanation/light-clients.md) and transactions. The [glossary](glossary.md)",
        "defines their terms. A rejected message adds its points to the",
        f"[peer's score](wire-protocol.md#peer-scoring), or {REJECTED_POINTS:g} if it has none.",
        "",
        "| code | meaning and remedy | points |",
        "|---|---|---:|",
        *(f"| `{code.value}` | {TEXTS[code][1]} | {POINTS.get(code, '')} |" for code in TEXTS),
        "",
    ]
    return "\n".join(lines)


MAKERS = {"counter", "gauge", "histogram"}


@cache
def declared() -> dict[str, tuple[str, str, str]]:
    """Return every metric that the source declares: its kind, its labels and its help text.

    An instrument is asked for by name, `metrics.gauge("keeper_…", "Help.", ("label",))`, or made of
    rows that begin with name and help.
    """
    by_name = {}
    for package in ("keeper", "p2p"):
        for path in sorted((ROOT / package).rglob("*.py")):
            text = path.read_text()
            for node in ast.walk(ast.parse(text)) if '"keeper_' in text else ():
                kind = getattr(getattr(node, "func", None), "attr", "")
                parts = node.args if isinstance(node, ast.Call) and kind in MAKERS else []
                if isinstance(node, ast.Tuple) and len(node.elts) == 3:
                    parts, kind = node.elts, "gauge"
                texts = _texts(parts)
                if len(texts) > 1 and texts[0].startswith("keeper_"):
                    lists = [part for part in parts if isinstance(part, ast.Tuple | ast.List)]
                    labels = [name for part in lists for name in _texts(part.elts)]
                    by_name[texts[0]] = (kind, ", ".join(labels), texts[1])
    return by_name


def _texts(nodes: Iterable[ast.expr]) -> list[str]:
    values = [node.value for node in nodes if isinstance(node, ast.Constant)]
    return [value for value in values if isinstance(value, str)]


def metrics() -> str:
    """Return docs/reference/metrics.md: every metric."""
    lines = [
        "# Metrics",
        "",
        "This page is generated, and lists the Prometheus metrics at `GET /metrics`.",
        "`keeper_trouble` holds the [alerts](alerts.md).",
        "`scripts/deploy/` has the scrape settings, the alert rules and a Grafana dashboard.",
        "",
        "In names and labels, `desk` means a third-party venue, `lane` a sending account, and",
        "`road` a libp2p protocol. The [glossary](glossary.md) defines the other terms.",
        "",
        "| metric | kind | labels | meaning |",
        "|---|---|---|---|",
        *(f"| `{n}` | {k} | {la} | {text} |" for n, (k, la, text) in sorted(declared().items())),
        "",
    ]
    return "\n".join(lines)


ALERTS_OPENING = """\
# Alerts

This page is generated from the table that decides `/readyz`, the heartbeat, the dashboard,
notifications and the metric `keeper_trouble`, on both kinds of keeper.

| Column | Meaning |
|---|---|
| Alert | The headline on the dashboard, and the kind, which is its label in `keeper_trouble`. |
| Level | `act` is critical, `soon` is a warning, and `info` appears only in the history. A *silent* alert sends no message and sets no metric. |
| `/readyz` | Its code there. *Fails* gives status 503 and stops the heartbeat, and *note* does neither. *May fail* depends on the case. |

A guarded account fails `/readyz` if it cannot be read, its rescue is slow or overdue, or it can be
liquidated. An unprotected account also fails it below its trigger, or if the guard lacks gas or a
working source of funds. So does an account whose funds the mode keeps from the guard, and a loan
whose limit cannot pay for one rescue. A check without a first result fails `/readyz` with its own
code or with `starting`.

An alert is resolved once its check has passed for 15 s, or for up to ten minutes if it flaps. It
stays open while the check has no result. If its subject is removed, it ends as "No longer checked".
"""  # noqa: E501


def alerts() -> str:
    """Return docs/reference/alerts.md: every kind of condition."""
    lines = [ALERTS_OPENING]
    for group, kinds in KIND_GROUPS.items():
        lines += [
            f"## {group}",
            "",
            "| Alert | Level | `/readyz` | Cause | Remedy |",
            "|---" * 5 + "|",
        ]
        lines += [
            f"| {kind.title} (`{name}`) | {kind.urgency}"
            f"{', silent' * (kind.raise_after_s == NEVER_S)}"
            f" | {kind.readiness}: {_code(kind)} | {kind.meaning} | {kind.advice} |"
            for name, kind in kinds.items()
            if kind.title
        ]
        lines.append("")
    notes = (kind for kinds in KIND_GROUPS.values() for kind in kinds.values() if not kind.title)
    lines += ["## Notes without an alert", "", "| Code | Meaning |", "|---|---|"]
    lines += [f"| {_code(kind)} | {kind.meaning} |" for kind in notes]
    return "\n".join((*lines, ""))


def _code(kind: AlertKind) -> str:
    return f"`{kind.code.format(subject='…')}`"


HTTP_API_OPENING = """\
# HTTP API

This page is generated from the structs that produce the responses. Every route answers `GET` on
the keeper's `http.port`; [Monitor a keeper](../how-to/monitor.md) says how to reach it.

| Path | Response |
|---|---|
| `/livez` | `{"live": true}` while the event loop runs |
| `/readyz` | `ReadinessResponse`, with status 200 if the keeper is ready and otherwise 503 |
| `/status` | `KeeperStatus`, with `StandaloneStatus` or `NetworkKeeperStatus` in the same object |
| `/account?id=` | `SealedAccount`, or status 404 |
| `/account?id=&full=1` | also `AccountBasis`, `AccountDuties`; no index or margin if empty |
| `/accounts?owner=` | a list of `SealedAccount`, status 400 for a bad address, or status 404 |
| `/pools`, `/pools?id=` | `SealedPools`, or status 404 |
| `/quotes`, `/quotes?chain=&id=` | `NetworkQuotes`, status 400 for a bad query, or status 404 |
| `/standby?orders=ID,ID` | `SealedStandby`, status 400 for a bad ID, or status 404 |
| `/proof?id=`, `/proof?at=` | a list of proof files, each as a string, or status 404 |
| `/overview` | the [dashboard's sections](#dashboard), by name |
| `/verdict` | `VerdictSection`, which the dashboard and the live page show |
| `/events` | the dashboard's sections as server-sent events, `beat` every 3 s, else `alive` |
| `/positions?first=&count=&find=`, `?ids=` | `PositionPage`, with at most 50 rows |
| `/history?before=&until=` | `HistorySection`, before an event's `id` or up to a time in ms |
| `/network/state` | the [live page's sections](#live-page) by name, on a network keeper |
| `/network/events` | a server-sent event every second, with those sections that have changed |
| `/network/search?q=&before=` | `SearchResult`, or status 400 for a text that is no ID |
| `/margins` | the file that `keeper trade solvency` reads, or status 404 |
| `/metrics` | the [Prometheus metrics](metrics.md) |

A standalone keeper has no snapshots, so the routes from `/account` to `/proof` find nothing there.

A key is always present unless its type says *optional*. `hex` is a string that starts with `0x`.
`_uusd` means millionths of a dollar, `_ppm` parts per million, and `_e8` a value times 10^8. An
error text is empty if there is no error. Sentences can change in any release, so programs should
match only codes and one-word values. A *severity* is `fine`, `info`, `unknown`, `soon` (a warning)
or `act` (critical).
"""
API_SECTIONS = {
    "Readiness and status": node_objects,
    "Standalone keeper": standalone_objects,
    "Guard": guard_objects,
    "Liquidator": venue_objects,
    "Network keeper": network_objects,
    "Accounts and orders of a network": snapshot_objects,
    "Dashboard": dashboard_objects,
    "Live page": live_objects,
}
JSON_TYPES = {
    str: "string", bytes: "hex", int: "integer", float: "number", bool: "boolean",
    type(None): "null", Urgency: "severity",
}  # fmt: skip


def http_api() -> str:
    """Return docs/reference/http-api.md: the routes, and every key of their objects."""
    lines = [HTTP_API_OPENING]
    objects = [one for one in ApiObject.__subclasses__() if one.__module__.startswith("keeper.")]
    for title, module in API_SECTIONS.items():
        lines += [f"## {title}", ""]
        for one in (one for one in objects if one.__module__ == module.__name__):
            meanings = dict(re.findall(r"(?m)^    (\w+): .*  # (.*)", inspect.getsource(one)))
            lines += [f"### {one.__name__}", "", inspect.getdoc(one) or "", ""]
            lines += ["| Key | Type | Meaning |", "|---|---|---|"]
            for field in msgspec.structs.fields(one):
                kind = _json_type(field.type)
                lines.append(f"| `{field.encode_name}` | {kind} | {meanings[field.name]} |")
            lines.append("")
    assert {one.__module__ for one in objects} == {one.__name__ for one in API_SECTIONS.values()}
    names = "|".join(one.__name__ for one in objects)
    return re.sub(f"`({names})`", lambda m: f"[{m[1]}](#{m[1].lower()})", "\n".join(lines))


def _json_type(annotation: Any) -> str:
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Json:
        return "object" if arguments[0] is Any else f"`{arguments[0].__name__}`"
    if origin in (Union, UnionType):
        kinds = " or ".join(_json_type(one) for one in arguments if one is not msgspec.UnsetType)
        return kinds + (", optional" if msgspec.UnsetType in arguments else "")
    if origin is tuple:
        return f"[{', '.join(map(_json_type, arguments))}]"
    if origin in (list, dict):
        return f"{'list' if origin is list else 'map'} of {_json_type(arguments[-1])}"
    if annotation not in JSON_TYPES and issubclass(annotation, StrEnum):
        *values, last = (f"`{value}`" for value in annotation)
        return f"{', '.join(values)} or {last}"
    return JSON_TYPES[annotation]
