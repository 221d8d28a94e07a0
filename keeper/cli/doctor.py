"""`keeper doctor`: check everything that a node needs, before it starts or while it runs.

The checks of a network are imported only for a home that has one.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.chain.batching import AdaptiveBatcher, request_timeout_s
from keeper.chain.evm.client import connect
from keeper.cli.common.keeper_api import PortTakenError, ask_if_running
from keeper.cli.common.onchain import print_wait
from keeper.cli.common.output import JsonFlag, console, print_json
from keeper.cli.common.reload import is_running
from keeper.common import formatting
from keeper.common.units import ChainId
from keeper.node.doctor import chains, guard, home, light_clients, liquidator, machine, signer
from keeper.node.doctor.chains import ChainFindings
from keeper.node.doctor.finding import Finding, Grade, can_start, failure, ok, warning
from keeper.node.doctor.outages import CheckedEndpoint
from keeper.settings.config import Config, policy_modes_text
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec

app = typer.Typer()

TIMEOUT_S = 10.0
"""Timeout for one response of an endpoint."""
_MARK = {
    Grade.OK: "[green]ok  [/]",
    Grade.WARNING: "[yellow]warn[/]",
    Grade.FAILURE: "[red]FAIL[/]",
}
_NO_VIEW = frozenset({"no_final_view", "no_sealed_view"})
_NOT_WORKING = _NO_VIEW | {"chain_behind"}
"""Readiness codes of a keeper that cannot vote, or whose network makes no decisions."""
_RELEASED_NOT_YET = ("ever", "or the committee change")
"""How 0.1.0 and 0.2.0 end those reasons after a start. They lack the note `no_view_yet`."""


@app.command()
def doctor(
    at: Annotated[Path, typer.Option("--home", help="The keeper's home.")] = Path(),
    offline: Annotated[bool, typer.Option(help="Do not contact endpoints or peers.")] = False,
    strict: Annotated[bool, typer.Option(help="Exit with status 1 on warnings too.")] = False,
    as_json: JsonFlag = False,
) -> None:
    """Check the machine, home, chains and funds, and suggest a fix for each problem.

    Nothing is changed or sent. The exit status is 1 if a problem prevents the keeper from working.
    """
    findings = []
    for finding in examine(at.resolve(), offline=offline):
        findings.append(finding)
        if not as_json:
            _print(finding)
    if as_json:
        print_json(
            [
                {"check": f.check, "grade": f.grade.value, "says": f.message, "remedy": f.remedy}
                for f in findings
            ]
        )
    else:
        grades = Counter(finding.grade for finding in findings if not finding.is_note)
        typer.echo(
            f"{grades[Grade.OK]} ok, {formatting.count(grades[Grade.WARNING], 'warning')},"
            f" {formatting.count(grades[Grade.FAILURE], 'failure')}"
        )
    failed = not can_start(findings) or (strict and any(f.grade is not Grade.OK for f in findings))
    raise typer.Exit(int(failed))


def _print(finding: Finding) -> None:
    out = console()
    out.print("note" if finding.is_note else _MARK[finding.grade], end=" ")
    out.print(f"{finding.check}: {finding.message}", markup=False, soft_wrap=True)
    if finding.remedy:
        out.print(f"       → {finding.remedy}", markup=False, soft_wrap=True)


def examine(folder: Path, *, offline: bool) -> Iterator[Finding]:
    """Yield each finding as soon as its check completes."""
    settings, finding = home.settings_of(folder)
    standalone = settings is not None and settings.standalone
    yield from machine.examine(folder)
    yield finding
    if settings is None:
        return
    spec, finding = home.descriptor(settings)
    yield finding
    yield from home.permissions(settings)
    keys, finding = home.decrypt_keys(settings)
    yield finding
    yield home.database(settings)
    yield home.policies(settings)
    try:
        status = ask_if_running(settings)
    except PortTakenError as error:
        status = None
        yield failure("running", error.what, error.remedy)
    yield from home.ports(settings, status is not None)
    if not standalone:
        from keeper.network.doctor.peers import loopback

        yield from loopback(settings)
    if status is not None:
        yield from check_status(status)
        yield from check_running_policies(status, settings)
    if offline:
        return
    yield from trio.run(signer.check_signer, settings.signer)
    if not standalone:
        from keeper.network.doctor.peers import dial_back

        yield home.bootstrap(settings, linked=_has_peer(status))
        yield from dial_back(settings, status)  # a bootstrap peer tries to connect to us
    if spec is not None:
        chain_findings = trio.run(_chains, settings, spec, keys, status is not None)
        yield from chain_findings.findings
        for chain, client in sorted(settings.light_client.items()):
            yield trio.run(light_clients.check_trust, ChainId(chain), client, settings.store_file)
            # Gloas is a hard fork of the beacon chain.
            yield trio.run(light_clients.check_gloas, ChainId(chain), client)
        yield machine.clock(chain_findings.sampled_at, chain_findings.head_timestamps)
        yield from trio.run(guard.examine, settings, keys, is_running(settings.home), status)
        yield from trio.run(liquidator.examine, settings, status)


def _has_peer(status: Any) -> bool:
    rows = status.get("peers") if isinstance(status, dict) else None
    return isinstance(rows, list) and any(
        isinstance(row, dict) and row.get("connected") for row in rows
    )


def check_running_policies(status: Any, settings: Config) -> Iterator[Finding]:
    """Check that the running node uses the policies in keeper.toml, which it reads at startup."""
    running_modes = status.get("policies") if isinstance(status, dict) else None
    if running_modes and running_modes != settings.policy_modes:
        yield warning(
            "policies_running",
            f"the keeper still runs {policy_modes_text(running_modes)}; "
            f"keeper.toml has {policy_modes_text(settings.policy_modes)}",
            "restart the keeper",
        )


def check_status(status: Any) -> Iterator[Finding]:
    """Check the status that a running node reports."""
    try:
        reasons = [str(text) for _, text in status["health"]["reasons"]]
        notes = status["health"].get("notes", ())
        missing_votes = [str(text) for code, text in notes if code == "votes_missing"]
        # A keeper that has just started has seen no view yet, which by itself is no failure.
        codes = {code for code, _ in status["health"]["reasons"]}
        late = [text for code, text in status["health"]["reasons"] if code in _NO_VIEW]
        starting = "no_view_yet" in dict(notes) or all(t.endswith(_RELEASED_NOT_YET) for t in late)
        if starting and not missing_votes:
            codes -= _NO_VIEW
        dropped = sum(sum(peer["drops"].values()) for peer in status["peers"])
        linked = sum(bool(peer["connected"]) for peer in status["peers"])
        faults = dict(status.get("policy_faults", {}))
    except (KeyError, TypeError, ValueError, AttributeError):
        yield failure(
            "running",
            "another program answers on the HTTP port",
            "stop it, or choose another http.port in keeper.toml",
        )
        return
    if reasons:
        grade = failure if codes & _NOT_WORKING else warning
        yield grade("running", "; ".join(reasons), "keeper status; keeper audit view VIEW")
    else:
        yield ok("running", f"ready, {linked} peers linked, {dropped} messages dropped")
    if missing_votes:
        yield warning(
            "votes", "; ".join(missing_votes), "ask that member's operator to run keeper doctor"
        )
    yield from check_rpc_usage(status)
    if faults:
        text = ", ".join(f"{name}: {count}" for name, count in faults.items())
        last = str(status.get("policy_fault", ""))
        yield warning(
            "policy_faults", f"{text}; the last: {last}" if last else text, "keeper policy check"
        )


FREE_CALLS_PER_DAY, PAID_CALLS_PER_DAY = 37_500, 187_500
"""Calls that a typical free RPC plan and a small paid plan allow: 3 and 15 million of the
provider's billing units a day, at 80 units per call.
"""


def check_rpc_usage(status: Any) -> Iterator[Finding]:
    """Check the number of daily RPC calls per endpoint."""
    for chain, row in sorted(status.get("chains", {}).items()):
        count = row.get("calls_a_day", 0)
        plans = (
            f"a typical free plan allows {FREE_CALLS_PER_DAY},"
            f" and a small paid plan {PAID_CALLS_PER_DAY}"
        )
        text = f"one endpoint gets {count} calls a day; {plans}"
        if count > PAID_CALLS_PER_DAY:
            yield warning(
                f"calls_{chain}", text, "a larger plan, a node of your own, or fewer markets"
            )
        elif count:
            yield ok(f"calls_{chain}", text)


async def _chains(
    settings: Config, spec: NetworkSpec, keys: Keys | None, node_running: bool
) -> ChainFindings:
    """Check the chains, with one connection per endpoint."""
    urls = [url for chain_urls in settings.endpoints.values() for url in chain_urls]
    batchers = {url: AdaptiveBatcher(connect(url)) for url in urls}
    for rpc in batchers.values():
        rpc.is_last_resort = lambda: True  # there is no other endpoint to fail over to
    checked = {url: CheckedEndpoint(rpc, print_wait) for url, rpc in batchers.items()}
    request_timeout_s.set(TIMEOUT_S)
    network = None
    if not settings.standalone:
        from keeper.network.doctor.chains import NetworkChainChecks

        network = NetworkChainChecks(spec)

    async def ask(url: str, method: str, params: Sequence[Any]) -> Any:
        return await checked[url].call(method, params)

    try:
        async with trio.open_nursery() as nursery:
            for rpc in batchers.values():
                nursery.start_soon(rpc.run)
            findings = await chains.examine(settings, spec, keys, node_running, ask, network)
            nursery.cancel_scope.cancel()
    finally:
        for rpc in batchers.values():
            await rpc.aclose()
    for chain, chain_urls in sorted(settings.endpoints.items()):
        for url in chain_urls:
            findings.findings += checked[url].findings(chain)
    return findings
