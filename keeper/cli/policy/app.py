"""`keeper policy`: write, check, backtest and promote policies. Every command has `--json`.

new ─▶ check ─▶ backtest ─▶ shadow ─▶ promote off → shadow → dry → live
                    ▲ convert            ▲ explain reads the node's record

In dry mode a keeper simulates its transactions and sends none.
"""

from dataclasses import asdict
from functools import partial
from itertools import dropwhile, islice
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
from rich.text import Text
from typer.core import TyperGroup

from keeper.cli.common.loop import run_async
from keeper.cli.common.output import (
    JsonFlag,
    console,
    print_json,
    print_rows,
    print_table,
    print_value,
)
from keeper.cli.policy import (
    backtest,
    compare,
    control,
    convert,
    download,
    new,
    records,
    signal,
    sweep,
)
from keeper.cli.policy.options import (
    ConfigFile,
    DataOption,
    PolicyName,
    read_config,
    user_errors,
    with_progress,
    with_reading,
)
from keeper.node.policy_runtime.versions import VersionStore
from keeper.settings.config import load
from keeper.settings.promotion import promote_home
from policies.api import Kind, MarketView
from policies.authoring import check as checks
from policies.authoring import sample_views
from policies.backtest import runner as backtests
from policies.backtest.records.recorded import is_recorded
from policies.data.series import ReadOptions
from policies.data.sources import as_record
from policies.records.pretty import views_in
from policies.sandbox import discovery
from policies.views import DEFINITIONS, has_work

SECTIONS = {
    "Write a policy": ("new", "check", "schema", "list"),
    "Test it on prices or on a fork": (
        "backtest",
        "compare",
        "sweep",
        "days",
        "download",
        "convert",
        "drill",
    ),
    "Study a keeper's record": ("tasks", "explain", "rivals", "shadow", "replay", "view"),
    "Run it on a keeper": ("promote", "swap", "rollback", "pause", "resume", "versions", "signal"),
}


class _SectionedGroup(TyperGroup):
    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """List the commands in the order of an author's work."""
        width = max(map(len, self.commands))
        for section, names in SECTIONS.items():
            with formatter.section(section):
                formatter.write_dl(
                    [
                        (name.ljust(width), self.commands[name].get_short_help_str())
                        for name in names
                    ]
                )


app = typer.Typer(
    cls=_SectionedGroup,
    no_args_is_help=True,
    help="Write, check, backtest and promote policies.",
    context_settings={"help_option_names": ["-h", "--help"]},
)


def views_for(
    kind: str,
    record: Path | None = None,
    data: Path | str = "",
    read_options: ReadOptions | None = None,
) -> list[MarketView]:
    """Return views to check a policy on: a node's, a converted record's, or a built-in crash."""
    definition = DEFINITIONS[Kind(kind)]
    if record is None:
        return sample_views.views_of_kind(Kind(kind))
    with as_record(str(record), read_options, data=data) as path:
        from_node = is_recorded(path)
        if from_node:
            views = _first_views_with_work(path, definition.label)
        else:
            stride = max(1, backtests.count_ticks(path) // 100)
            views = list(islice(views_in(path), 0, None, stride))
    if len(views) < 2:
        raise ValueError(f"{record}: has {len(views)} views; a check needs two")
    return views


def _first_views_with_work(record: Path, label: str) -> list[MarketView]:
    """Return a node's views from the first task or order on. A standalone node has no label."""
    views: list[MarketView] = []
    for venue in (label, None):
        views = list(
            islice(dropwhile(lambda view: not has_work(view), views_in(record, venue)), 200)
        )
        if len(views) > 1 or len(views := list(islice(views_in(record, venue), 200))) > 1:
            break
    return views


app.command()(new.new)


@app.command(name="list")
def list_policies(as_json: JsonFlag = False) -> None:
    """List installed policies; none of their code is run here."""
    installed = discovery.installed()
    if as_json:
        print_json([asdict(plugin) for plugin in installed])
        return
    rows = [
        (plugin.name, plugin.target, f"{plugin.distribution} {plugin.version}")
        for plugin in installed
    ]
    print_table(("name", "target", "from"), rows)


@app.command()
def schema(policy: PolicyName, as_json: JsonFlag = False) -> None:
    """Show a policy's manifest and settings."""
    with user_errors():
        manifest = discovery.describe(discovery.spec_of(policy).target)
    if as_json:
        print_json(manifest)
        return
    print_rows(
        policy, [(key, manifest[key]) for key in ("summary", "kind", "api", "budget_ms", "mem_mb")]
    )
    rows = [
        (
            field,
            entry.get("default", "required"),
            f"{entry.get('minimum', '')} .. {entry.get('maximum', '')}".strip(" ."),
            "live" if entry.get("updatable") else "restart",
            entry.get("description", ""),
        )
        for field, entry in discovery.fields_of(manifest["schema"]).items()
    ]
    print_table(("field", "default", "range", "changes", "meaning"), rows)


@app.command()
@with_reading
def check(
    read_options: ReadOptions,
    policy: PolicyName,
    config: ConfigFile = None,
    record: Annotated[
        Path | None, typer.Option(help="Record, price file or named day to take views from.")
    ] = None,
    data: DataOption = Path(),
    budget_ms: Annotated[int, typer.Option(help="Time budget; 0 uses the policy's own.")] = 0,
    as_json: JsonFlag = False,
) -> None:
    """Check that a policy is deterministic, free of look-ahead, fast and documented.

    Also names the sandbox isolation in force. Exits with status 1 if a check fails.
    """
    with user_errors():
        spec = discovery.spec_of(policy, read_config(config), budget_ms)
        manifest = discovery.describe(spec.target)
        views = views_for(manifest["kind"], record, data, read_options)
        isolation = discovery.isolation()
        report = with_progress(
            len(views),
            as_json,
            partial(run_async, checks.check_policy, spec, views, manifest["schema"]),
        )
    if report.prints:
        typer.echo(f"printed by {policy}:\n{report.prints.rstrip()}", err=True)
    if as_json:
        sandbox = {**msgspec.structs.asdict(isolation), "complete": isolation.complete}
        print_json({**asdict(report), "ok": report.ok, "isolation": sandbox})
    else:
        marks = {True: Text("ok", "green"), False: Text("FAILED", "red"), None: "-"}
        warned = dict.fromkeys(report.warnings, Text("WARNING", "yellow"))
        print_table(
            ("check", "", "finding"),
            [
                (finding.name, warned.get(finding.detail, marks[finding.ok]), finding.detail)
                for finding in report.findings
            ],
        )
        console().print(
            f"{report.views} views, boot {report.boot_ms:.0f} ms,"
            f" p50 {report.p50_us} µs, p99 {report.p99_us} µs"
        )
        console().print(f"isolation: {isolation}", style=None if isolation.complete else "yellow")
    if not report.ok:
        raise typer.Exit(1)


app.command()(download.download)
app.command()(convert.convert)
app.command()(backtest.backtest)
app.command()(compare.compare)
app.command()(sweep.sweep)
app.command()(backtest.days)
app.command(name="rivals")(backtest.rivals_of)
app.command(name="replay")(records.replay_)
app.command()(records.shadow)
app.command()(records.explain)
app.command()(records.tasks)
app.command()(records.view)
app.command()(records.drill)
app.command()(signal.signal)
app.command()(control.swap)
app.command()(control.rollback)
app.command()(control.pause)
app.command()(control.resume)
app.command(name="versions")(control.versions_)


@app.command()
def promote(
    policy: PolicyName,
    home: Annotated[Path, typer.Option(help="Home of the keeper.")],
    to: Annotated[str, typer.Option(help="off, shadow, dry or live.")] = "shadow",
    as_json: JsonFlag = False,
) -> None:
    """Set a keeper's policy and change its mode: off → shadow → dry → live.

    A policy moves up one mode at a time, and must pass the checks to go beyond shadow. Moving down
    is always allowed. The keeper reads its modes when it starts, and runs the checked code.
    """
    with user_errors():
        policy = discovery.absolute_name(policy)
        kind = discovery.describe(discovery.spec_of(policy).target)["kind"]
        control.check_promotion(home, policy, kind, to)
        change = promote_home(home, kind, policy, to, partial(failed_check, policy, home, kind))
    print_value(f"{policy} at {home}", change, as_json=as_json)


def failed_check(policy: str, home: Path, kind: str) -> str:
    """Return the first check that a policy fails. If there is none, the node runs this code."""
    _, version, failure = control.checked_copy(load(home), policy)
    if not failure:
        VersionStore(home).deploy(kind, version)
    return failure
