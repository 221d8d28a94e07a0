"""`keeper doctor`: check everything that a node needs, before it starts or while it runs.

The checks of a network, the guard and the liquidator are imported only for a home that uses them.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any, TextIO

import typer

from keeper.chain.batching import request_timeout_s
from keeper.cli.common.keeper_api import PortTakenError, ask_if_running, is_running
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import new_session, session_of
from keeper.cli.common.output import JsonFlag, console, print_json
from keeper.common import formatting
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.node.doctor import chains, home, light_clients, machine, running, signer
from keeper.node.doctor.chains import ChainFindings
from keeper.node.doctor.finding import Finding, Grade, can_start, failure
from keeper.node.doctor.outages import CheckedEndpoint
from keeper.settings import config
from keeper.settings import network as network_file
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from keeper.standalone.services import sender_roles, uses_services

app = typer.Typer()

TIMEOUT_S = 10.0
"""Timeout for one response of an endpoint."""
_MARK = {
    Grade.OK: "[green]ok  [/]",
    Grade.WARNING: "[yellow]warn[/]",
    Grade.FAILURE: "[red]FAIL[/]",
}


@app.command()
def doctor(
    at: Annotated[Path, typer.Option("--home", help="The keeper's home.")] = Path(),
    offline: Annotated[bool, typer.Option(help="Do not contact endpoints or peers.")] = False,
    strict: Annotated[
        bool, typer.Option(help="Exit with status 1 on warnings too. Notes do not fail it.")
    ] = False,
    record_books: Annotated[
        Path | None,
        typer.Option(
            help="Check only the exchanges' books, and append each one's prices and age to this"
            " CSV file every second."
        ),
    ] = None,
    minutes: Annotated[
        float, typer.Option(min=0.02, max=10**6, help="How long --record-books records.")
    ] = 60,
    as_json: JsonFlag = False,
) -> None:
    """Check the machine, home, chains and funds, and suggest a fix for each problem.

    Nothing is changed or sent. The exit status is 1 if a problem prevents the keeper from working.
    """
    show: Callable[[Finding], None] = (lambda _: None) if as_json else _print
    if record_books is None:
        findings = examine(at.resolve(), offline=offline, show=show)
    elif offline:
        raise typer.BadParameter("--record-books contacts the exchanges", param_hint="'--offline'")
    else:
        findings = _record_books(config.load(at.resolve()), record_books, round(60 * minutes))
        for finding in findings:
            show(finding)
    grades = Counter(finding.grade for finding in findings if not finding.is_note)
    if as_json:
        print_json(
            [
                {"check": f.check, "grade": f.grade.value, "says": f.message, "remedy": f.remedy}
                for f in findings
            ]
        )
    else:
        typer.echo(
            f"{grades[Grade.OK]} ok, {formatting.count(grades[Grade.WARNING], 'warning')},"
            f" {formatting.count(grades[Grade.FAILURE], 'failure')}"
        )
    failed = not can_start(findings) or (strict and grades[Grade.WARNING] > 0)
    raise typer.Exit(int(failed))


def _record_books(settings: Config, path: Path, seconds: int) -> list[Finding]:
    from keeper.network.books.service import quoted_markets
    from keeper.network.doctor.books import check_books

    spec = network_file.load(settings.network_file)
    if not (settings.quotes.exchanges and quoted_markets(spec)):
        raise ConfigError(
            "this keeper reads no exchange",
            where=str(settings.home / "keeper.toml"),
            remedy="name three or four under [quotes], in a network with contract version 7",
        )

    async def listen(record: TextIO) -> list[Finding]:
        return await check_books(session_of(settings), spec, settings.quotes, seconds, record)

    try:
        with path.expanduser().open("a", newline="") as record:
            return run_async(listen, record)
    except OSError as error:
        raise ConfigError(f"cannot write: {error.strerror}", where=str(path)) from error


def _print(finding: Finding) -> None:
    out = console()
    out.print("note" if finding.is_note else _MARK[finding.grade], end=" ")
    out.print(f"{finding.check}: {finding.message}", markup=False, soft_wrap=True)
    if finding.remedy:
        out.print(f"       → {finding.remedy}", markup=False, soft_wrap=True)


def examine(
    folder: Path, *, offline: bool, show: Callable[[Finding], None] = lambda _: None
) -> list[Finding]:
    """Return all findings, and pass each to `show` as soon as its check completes."""
    findings: list[Finding] = []

    def add(*found: Finding) -> None:
        findings.extend(found)
        for finding in found:
            show(finding)

    settings, finding = home.settings_of(folder)
    standalone = settings is not None and settings.standalone
    add(*machine.examine(folder), finding)
    if settings is None:
        return findings
    spec, finding = home.descriptor(settings)
    add(finding, *home.permissions(settings))
    keys, finding = home.decrypt_keys(settings)
    add(finding, home.database(settings), home.policies(settings))
    try:
        status = ask_if_running(settings)
    except PortTakenError as error:
        status = None
        add(failure("running", error.what, error.remedy))
    add(*home.ports(settings, status is not None))
    if not standalone:
        from keeper.network.doctor.chains import check_stored_state
        from keeper.network.doctor.key_share import what_to_keep
        from keeper.network.doctor.peers import loopback
        from keeper.network.doctor.policy_reach import check_reach

        add(*loopback(settings), *check_stored_state(settings.store_file))
        if keys is not None:
            add(what_to_keep(keys))
        if spec is not None:
            add(*check_reach(settings, spec, keys, status))
    if status is not None:
        add(*running.check_status(status), *running.check_running_policies(status, settings))
    if not offline:
        run_async(_examine_services, settings, spec, keys, status, add)
    return findings


async def _examine_services(
    settings: Config,
    spec: NetworkSpec | None,
    keys: Keys | None,
    status: Any,
    add: Callable[..., None],
) -> None:
    """Pass the findings about the signer, the peers and the chains to `add`."""
    add(*await signer.check_signer(settings.remote_signer))
    if not settings.standalone:
        from keeper.network.doctor.peers import dial_back

        add(home.bootstrap(settings, linked=running.has_peer(status)))
        add(*await dial_back(settings, status))  # a bootstrap peer tries to connect to us
    if spec is not None:
        on_chains = await _chains(settings, spec, keys, status is not None)
        add(*on_chains.findings)
        for chain, client in sorted(settings.light_client.items()):
            add(await light_clients.check_trust(ChainId(chain), client, settings.store_file))
            # Gloas is a hard fork of the beacon chain.
            add(await light_clients.check_gloas(ChainId(chain), client))
        add(machine.clock(on_chains.sampled_at, on_chains.head_timestamps))
    if spec is not None and not settings.standalone:
        from keeper.network.doctor.books import check_books

        add(*await check_books(session_of(settings), spec, settings.quotes))
    if settings.standalone or (spec is not None and (settings.venues or uses_services(settings))):
        from keeper.guard import doctor as guard_doctor
        from keeper.liquidator import doctor as liquidator_doctor

        session = session_of(settings)
        add(*await guard_doctor.examine(session, settings, keys, is_running(settings.home), status))
        add(*await liquidator_doctor.examine(session, settings, status))


async def _chains(
    settings: Config, spec: NetworkSpec, keys: Keys | None, node_running: bool
) -> ChainFindings:
    """Check the chains, with one session for each endpoint."""
    checked = {
        url: CheckedEndpoint(new_session({chain: [url]}), chain)
        for chain, urls in sorted(settings.endpoints.items())
        for url in urls
    }
    network = None
    if not settings.standalone:
        from keeper.network.doctor.chains import NetworkChainChecks

        network = NetworkChainChecks(spec, settings)

    async def ask(url: str, method: str, params: Sequence[Any]) -> Any:
        return await checked[url].call(method, params)

    token = request_timeout_s.set(TIMEOUT_S)
    try:
        roles = partial(sender_roles, settings)
        findings = await chains.examine(settings, spec, keys, node_running, ask, network, roles)
    finally:
        request_timeout_s.reset(token)
    findings.findings += [finding for one in checked.values() for finding in one.findings()]
    return findings
