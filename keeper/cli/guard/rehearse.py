"""`keeper guard rehearse`: simulate an account's rescues, or play a crash on local forks."""

import signal
import threading
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Annotated

import trio
import typer
from eth_utils.address import to_checksum_address
from msgspec.structs import replace

from keeper.cli.common.logs import configure_command_logs
from keeper.cli.common.loop import asynchronous, running_command
from keeper.cli.common.onchain import print_progress, session_of
from keeper.cli.common.options import AMOUNT, HEALTH, percent_option
from keeper.cli.common.output import Home, JsonFlag, print_json, print_rows
from keeper.cli.guard import report
from keeper.cli.guard.add import parse_choices
from keeper.cli.guard.options import Address, OneVenue
from keeper.common.amounts import approx_dollars
from keeper.common.errors import ConfigError
from keeper.common.formatting import duration
from keeper.common.hex_input import parse_address_option
from keeper.guard.planner import covered_fall
from keeper.guard.rescue import RescueMethod
from keeper.guard.service import Guard
from keeper.guard.setup.accounts import AccountOptions
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.setup.difference import OrderPlan, plan_orders
from keeper.guard.setup.edits import IntentEdit
from keeper.guard.setup.search import find_accounts, read_facts, stored_intent
from keeper.guard.setup.signing.signers import signer_of, validate_plan
from keeper.guard.status import AccountStatus

_AS_IN_ADD = partial(
    typer.Option, help="As in `keeper guard add`.", rich_help_panel="Planned orders, with --fork"
)
_WITHOUT_FORK = ("address", "venue", "home", "as_json")


@asynchronous
async def rehearse(
    context: typer.Context,
    address: Address,
    venue: OneVenue = "",
    fork: Annotated[
        bool,
        typer.Option(
            "--fork", help="Run the keeper through a crash on local forks of your chains."
        ),
    ] = False,
    fall: Annotated[
        int | None,
        percent_option(
            "How far the price falls there. Default: just beyond the liquidation price.",
            minimum=1_000,
            maximum=950_000,
            needs_sign=True,
        ),
    ] = None,
    planned: Annotated[
        bool,
        _AS_IN_ADD(
            "--planned",
            help="Add the orders that `keeper guard add` would ask for now. It is the default"
            " without orders and funds, and with the options below.",
        ),
    ] = False,
    funds: Annotated[list[str] | None, _AS_IN_ADD()] = None,
    sell: Annotated[str, _AS_IN_ADD()] = "",
    stop_loss: Annotated[str, _AS_IN_ADD(metavar=AMOUNT)] = "",
    payer: Annotated[str, _AS_IN_ADD()] = "",
    floor: Annotated[str | None, _AS_IN_ADD(metavar=HEALTH)] = None,
    target: Annotated[str | None, _AS_IN_ADD(metavar=HEALTH)] = None,
    daily_limit: Annotated[str | None, _AS_IN_ADD("--max", metavar=AMOUNT)] = None,
    cache: Annotated[Path, typer.Option(help="Where the local chain's binary is kept.")] = Path(
        "~/.cache/flowkeeper"
    ),
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Simulate the account's rescues on the current chain state; nothing is sent.

    The exit status is 1 if a source that has funds would fail, or if no source has funds.

    --fork needs no signature, key or gas, and the address need not be guarded yet. The exit status
    is then 1 if a loan becomes liquidatable or misses its stop loss, or if its last rescue fails.
    """
    guard = GuardContext(home, session_of)
    if not fork:
        for option in context.command.params:
            source = context.get_parameter_source(option.name or "")
            if option.name not in _WITHOUT_FORK and source and source.name != "DEFAULT":
                raise ConfigError("this option needs --fork", where=option.opts[0])
        raise typer.Exit(0 if await _simulate(guard, address, venue, as_json=as_json) else 1)
    # The other commands start sooner without these.
    from keeper.devnet.drill.guard.run import ForkRequest, rehearse_on_forks
    from keeper.standalone.keyless import KeylessNode

    owner = parse_address_option(address, "ADDRESS")
    settings = AccountOptions((), floor, target, daily_limit)
    edit = IntentEdit(
        *parse_choices(funds, sell, stop_loss), settings.limit, renews=bool(floor or target)
    )
    paying = parse_address_option(payer, "--payer") if payer else b""
    plan = partial(_plan, owner, venue, settings, edit, paying)
    planned |= any((funds, sell, stop_loss, payer, floor, target, daily_limit))
    request = ForkRequest(owner, plan, KeylessNode, planned, venue, fall or 0, paying)
    configure_command_logs(("keeper.",))
    with trio.CancelScope() as scope:
        running_command.get().nursery.start_soon(_cancel_at_signal, scope)
        result = await rehearse_on_forks(guard, request, cache.expanduser(), print_progress)
    if scope.cancelled_caught:
        raise KeyboardInterrupt
    if as_json:
        print_json(asdict(result))
    else:
        print_rows(f"Rehearsal on forks for {to_checksum_address(owner)}", result.rows())
    raise typer.Exit(0 if result.ok else 1)


async def _cancel_at_signal(scope: trio.CancelScope) -> None:
    """Let a signal stop the forks and delete the temporary home, which holds signed orders."""
    if threading.current_thread() is threading.main_thread():
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async for _ in signals:
                scope.cancel()


async def _plan(
    owner: bytes,
    venue: str,
    settings: AccountOptions,
    edit: IntentEdit,
    payer: bytes,
    guard: GuardContext,
) -> OrderPlan:
    """Return the plan of `keeper guard add` with these options."""
    with guard.open_database() as store:
        intent = stored_intent(store, owner)
    payer = payer or intent.payer
    signer = signer_of(guard, intent, payer, edit, venue)
    names = (
        [guard.propose_venue(venue)]
        if venue
        else [one.venue for one in await find_accounts(guard, owner)]
    )
    accounts = [
        (await settings.account(guard, intent, name, None, lambda *_: None))[0] for name in names
    ]
    facts = await read_facts(guard, accounts, signer, edit.funds or ())
    intent = settings.apply(facts.intent, accounts, is_whole=not venue)
    plan = plan_orders(
        replace(edit.apply(intent, facts, names), payer=payer), facts, edit.renewed(names)
    )
    await validate_plan(guard, plan)
    return plan


async def _simulate(guard: GuardContext, address: str, venue: str, *, as_json: bool) -> bool:
    """Print the simulation of each funded source, and return whether all of them work."""
    account = guard.account(address, venue)

    async def simulate(running: Guard) -> tuple[AccountStatus, list[report.SourceSimulation]]:
        return read_status(running, account), await report.rehearse(running, account)

    status, results = await guard.inspect(
        simulate, has_gap=lambda found: not found[1] or any(one.error for one in found[1])
    )
    assert status.planned is not None
    assert status.decision is not None
    # `planned` is the planner's input, with the position's `state`, and `decision` is its result.
    state = status.planned.state
    failed = any(result.error and not result.source.unusable for result in results)
    # The gradual price fall that the account survives with the available funds.
    decision = None if failed else status.decision
    covered = covered_fall(state, decision)
    ok = bool(results) and not any(result.error for result in results)
    if as_json:
        steps = [
            {
                "method": result.source.method.value,
                "source": result.source.name,
                "amount_uusd": result.amount,
                "cost_uusd": result.source.cost(result.amount),
                "seconds": result.source.seconds,
                "error": result.error or None,
            }
            for result in results
        ]
        print_json({"ok": ok, "covered_fall_ppm": covered, "rescues": steps})
    else:
        rows = [
            (
                result.source.name,
                f"would fail: {result.error}"
                if result.error
                else f"works: {approx_dollars(result.amount)}"
                f" within {duration(result.source.seconds)},"
                f" at a cost of {approx_dollars(result.source.cost(result.amount))}",
            )
            for result in results
        ] or [("funds", "no funding source has funds; see `keeper wallet balances`")]
        sells = any(result.source.method is RescueMethod.UNWIND for result in results)
        rows.append(("covered", report.covered_text(state, decision, sells=sells)))
        print_rows(f"Rehearsal for {to_checksum_address(account.owner)}", rows)
    return ok
