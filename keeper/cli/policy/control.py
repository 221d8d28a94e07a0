"""`keeper policy swap | rollback | pause | resume | versions`: control a keeper's policies."""

import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from keeper.cli.common.keeper_api import is_running
from keeper.cli.common.loop import run_async
from keeper.cli.common.options import duration_option
from keeper.cli.common.output import (
    JsonFlag,
    console,
    print_json,
    print_table,
    print_value,
)
from keeper.cli.policy.options import user_errors
from keeper.common.errors import ConfigError
from keeper.node.policy_runtime.swap import SwapAnswer, SwapRequest
from keeper.node.policy_runtime.versions import CodeVersion, SourceWatch, VersionStore, is_built_in
from keeper.settings.config import Config, load
from keeper.settings.promotion import name_policy
from policies.api import Kind
from policies.authoring.check import check_policy
from policies.authoring.sample_views import views_of_kind
from policies.sandbox import discovery
from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import open_session

ACCEPT_S = 30.0
"""How long a running keeper may take to notice a request. It looks every 2 s."""
HomeOption = Annotated[Path, typer.Option(help="Home of the keeper.")]
KindOption = Annotated[
    Kind | None, typer.Option(help="The kind of policy; default: that of your only own policy.")
]
FreshState = Annotated[
    bool, typer.Option("--fresh-state", help="Start without the state of the running code.")
]


def with_home_settings(spec: PolicySpec, settings: Config, kind: str) -> PolicySpec:
    """Return a policy with the settings that a home has for its kind.

    Raises:
        ConfigError: it loads only without them, as after another policy of its kind.
        ValueError: a setting has two values.
    """
    section, values = f"[policy.{kind}]", settings.settings_of(kind)
    configured = discovery.with_settings(spec, values, f"{section} of keeper.toml")
    if values and (fault := _load_fault(configured)) and not _load_fault(spec):
        raise ConfigError(
            f"{spec.name} does not load with the settings in {section}: {fault}",
            where=str(settings.home / "keeper.toml"),
            remedy="correct or remove them; `keeper policy schema` lists a policy's settings",
        )
    return configured


def check_promotion(home: Path, policy: str, kind: str, to: str) -> None:
    """Refuse to start a policy that cannot use a home's settings; see `with_home_settings`."""
    settings = load(home)
    is_running_already = _names(settings).get(kind) == policy and settings.mode_of(kind) != "off"
    if to == "shadow" and not is_running_already:  # the higher modes have their checks
        with_home_settings(discovery.spec_of(policy, home=home), settings, kind)


def _load_fault(spec: PolicySpec) -> str:
    async def start() -> str:
        try:
            async with open_session(spec):
                return ""
        except PolicyFault as fault:
            return fault.detail

    return run_async(start)


def checked_copy(settings: Config, name: str) -> tuple[str, CodeVersion, str]:
    """Copy a policy into a home and check the copy. Return its kind, version and first failure."""
    versions = VersionStore(settings.home)
    source = discovery.spec_of(name, home=settings.home)
    version = versions.copy(name, source.target)
    spec = versions.spec_of(version, source)
    description = discovery.describe(spec.target, spec.root)
    kind = description["kind"]
    spec = with_home_settings(spec, settings, kind)
    report = run_async(check_policy, spec, views_of_kind(Kind(kind)), description["schema"])
    for warning in report.warnings:
        typer.echo(f"warning: {warning}", err=True)
    failure = next((f"{one.name}: {one.detail}" for one in report.findings if not one.ok), "")
    return kind, msgspec.structs.replace(version, checked=not failure), failure


def _names(settings: Config) -> dict[str, str]:
    return {kind: entry["policy"] for kind, entry in settings.policy_modes.items()}


def _kind_of(settings: Config, kind: str | None, is_meant: Callable[[str], bool]) -> str:
    """Return the given kind, or else the only configured one that `is_meant` selects."""
    names = _names(settings)
    kinds = [kind] if kind else list(filter(is_meant, names)) or list(names)
    if len(kinds) > 1 or kinds[0] not in names:
        problem = (
            f"this keeper has no {kind} policy" if kind else "this keeper has several policies"
        )
        remedy = f"--kind {' | '.join(names)}; `keeper policy promote` adds a policy"
        raise ConfigError(problem, where=str(settings.home), remedy=remedy)
    return str(kinds[0])


def _target_of(name: str, home: Path) -> str:
    """Return a configured policy's target, also if its file is gone."""
    try:
        return discovery.spec_of(name, home=home).target
    except LookupError:
        return name


def swap(
    policy: Annotated[
        str, typer.Argument(help="The new code; default: the configured policy as it is now.")
    ] = "",
    home: HomeOption = Path(),
    kind: KindOption = None,
    shadow: Annotated[
        int, duration_option("How long it first runs beside the old code; 0: not at all.")
    ] = 30,
    fresh_state: FreshState = False,
    as_json: JsonFlag = False,
) -> None:
    """Check new code, run it in shadow beside the old, and swap it in without a restart.

    The policy keeps its mode. After any failure the old code continues.
    """
    with user_errors():
        settings = load(home)
        names = _names(settings)
        if ".py:" in policy:
            policy = discovery.absolute_name(policy)
        if not policy:
            targets = {one: _target_of(name, home) for one, name in names.items()}
            policy = names[_kind_of(settings, kind, lambda one: not is_built_in(targets[one]))]
        its_kind, version, failure = checked_copy(settings, policy)
        if failure:
            raise ConfigError(
                f"{policy} does not pass its checks with this keeper's settings: {failure}",
                remedy="fix the reported problem; the old code continues",
            )
        if kind and its_kind != kind:
            raise ValueError(f"{policy} is a {its_kind} policy, not a {kind} policy")
        request = SwapRequest(uuid.uuid4().hex, version, shadow, fresh_state)
        facts = _deploy(settings, _kind_of(settings, its_kind, bool), request, as_json)
    print_value("swapped", facts, as_json=as_json)


def rollback(
    home: HomeOption = Path(),
    kind: KindOption = None,
    fresh_state: FreshState = False,
    as_json: JsonFlag = False,
) -> None:
    """Return to the code that ran before the last swap. Your files are not changed."""
    with user_errors():
        settings, versions = load(home), VersionStore(home)
        chosen = _kind_of(settings, kind, lambda one: bool(versions.deployment(one).previous))
        if (previous := versions.deployment(chosen).previous) is None:
            raise ConfigError(f"the {chosen} policy has no earlier version", where=str(home))
        request = SwapRequest(uuid.uuid4().hex, previous, fresh_state=fresh_state)
        facts = _deploy(settings, chosen, request, as_json)
    print_value("rolled back", facts, as_json=as_json)


def _deploy(settings: Config, kind: str, request: SwapRequest, quiet: bool) -> dict[str, Any]:
    """Let the keeper run a version: now if it is running, and otherwise from its next start."""
    versions, version, name = VersionStore(settings.home), request.version, _names(settings)[kind]
    facts: dict[str, Any] = {"kind": kind, "policy": version.name, "code_hash": version.hash}
    renames = _target_of(name, settings.home) != version.source
    # Such settings would be checked and not applied, or be lost with the name.
    dropped = [version.name] if version.name != name else []
    if renames:
        dropped.append(name)
    with_settings = (one for one in dropped if discovery.split_settings(one, settings.home)[1])
    if inline := next(with_settings, ""):
        raise ConfigError(
            f"a swap cannot change the settings after the @ in {inline}",
            remedy=f"move them to [policy.{kind}] in keeper.toml",
        )
    if renames:
        name_policy(settings.home, kind, version.name, write=False)
    if is_running(settings.home):
        if request.shadow_s and not quiet:
            console(err=True).print(f"checked; it runs in shadow for {request.shadow_s:g} s")
        answer = _ask_keeper(versions, kind, request)
        facts |= {"views": answer.views, "with_work": answer.with_work, "differ": answer.differ}
    elif request.fresh_state:
        raise ConfigError(
            "--fresh-state needs a running keeper; nothing was changed",
            where=str(settings.home),
            remedy="run `keeper policy pause`, start the keeper, and repeat this command",
        )
    else:
        replaced = versions.deployment(kind).versions.get(target := _target_of(name, settings.home))
        built_in = CodeVersion(name, target, checked=True) if is_built_in(target) else None
        versions.deploy(kind, version, replaced or built_in)
        facts["next"] = "the keeper is not running; it starts with this code"
    if renames:
        name_policy(settings.home, kind, version.name)
    return facts


def _ask_keeper(versions: VersionStore, kind: str, request: SwapRequest) -> SwapAnswer:
    """Hand a request to the running keeper and wait for the result. Ctrl-C withdraws it."""
    home, path = versions.folder.parent, versions.folder / f"{kind}.request"
    if path.exists():
        raise ConfigError(
            "another swap is under way", where=str(path), remedy="wait, or delete this file"
        )
    versions.write(path.name, request)
    accept_by = time.monotonic() + ACCEPT_S
    try:
        while True:
            time.sleep(0.2)
            is_open = path.exists() and is_running(home)
            answer = versions.read(f"{kind}.answer", SwapAnswer)
            if answer is None or answer.id != request.id:
                if is_open and time.monotonic() < accept_by:
                    continue
                raise ConfigError(
                    f"the keeper runs no {kind} policy now",
                    where=str(home),
                    remedy="see `keeper status`, or stop the keeper and repeat this command",
                )
            if answer.state == "swapped":
                return answer
            if answer.state == "refused" or not is_open:
                raise ConfigError(
                    f"the swap was refused: {answer.error or 'the keeper has stopped'}",
                    remedy="if the new code cannot read the old one's state, add --fresh-state",
                )
    finally:
        path.unlink(missing_ok=True)


PausedKind = Annotated[Kind | None, typer.Option(help="The kind of policy; default: all.")]


def pause(home: HomeOption = Path(), kind: PausedKind = None, as_json: JsonFlag = False) -> None:
    """Stop policies from acting, within 2 s and also after a restart, until `resume`.

    They still see every view. The keeper completes open bids and awards, and its guard continues.
    """
    _set_paused(home, kind, True, as_json)


def resume(home: HomeOption = Path(), kind: PausedKind = None, as_json: JsonFlag = False) -> None:
    """Let paused policies act again."""
    _set_paused(home, kind, False, as_json)


def _set_paused(home: Path, kind: Kind | None, paused: bool, as_json: bool) -> None:
    with user_errors():
        settings, versions = load(home), VersionStore(home)
        kinds = [_kind_of(settings, kind, bool)] if kind else list(_names(settings))
        versions.folder.mkdir(exist_ok=True)
        for file in map(versions.pause_file, kinds):
            file.touch() if paused else file.unlink(missing_ok=True)
    if as_json:
        print_json({"kinds": kinds, "paused": paused})
    else:
        console().print(f"{'paused' if paused else 'resumed'}: {', '.join(kinds)}")
        if paused and {Kind.DELEVERAGE, Kind.HEDGING} & set(kinds):
            console().print("a paused deleverage or hedging policy does not protect your positions")


def versions_(home: HomeOption = Path(), as_json: JsonFlag = False) -> None:
    """Show the code that a keeper runs for each policy, and whether your files differ from it."""
    rows: list[dict[str, Any]] = []
    with user_errors():
        settings, store = load(home), VersionStore(home)
        for kind, name in _names(settings).items():
            deployment, target = store.deployment(kind), _target_of(name, settings.home)
            version = deployment.versions.get(target) or CodeVersion(name, target)
            previous = deployment.previous
            rows.append(
                {
                    "kind": kind,
                    "policy": name,
                    "code_hash": version.hash,
                    "checked": version.checked or is_built_in(target),
                    "source_differs": SourceWatch(version).differs(),
                    "paused": store.pause_file(kind).exists(),
                    "previous": previous and (previous.hash or previous.name),
                }
            )
    if as_json:
        print_json(rows)
        return
    words = {True: "yes", False: "no", None: "-", "": "-"}
    print_table(
        ("kind", "policy", "code", "checked", "file differs", "paused", "previous"),
        [[words.get(cell, cell) for cell in row.values()] for row in rows],
    )
