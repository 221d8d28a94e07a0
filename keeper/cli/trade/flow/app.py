"""`keeper trade flow`: plan, open, follow and end atomic flows.

    offers.json or an account ─▶ legs.json ─▶ flow.json ─▶ open ─▶ lock ─▶ pay, or escape

Each payer first pledges (places a deposit, by `arm_by`) and then locks its amount in escrow (the
contract's `prepare`, by `lock_by`). A leg is late, and loses its deposit, if its payer fails to
lock although all deposits were placed and another payer has locked. Any account may call `pay`.

A flow needs no announcement: keepers observe its legs and decide once all of them are present.
"""

import json
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.options import duration_option
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    UnusedReceiver,
    expiry_field,
    format_expiry,
    print_json,
    print_rows,
    print_sent,
    print_table,
)
from keeper.cli.common.trader import (
    Key,
    NetworkOptions,
    with_network,
)
from keeper.cli.trade.flow import check, plan, reduce
from keeper.common.errors import ConfigError, LocalError
from keeper.common.storage.files import read_json
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records import escrow
from keeper.contracts.records.escrow import (
    STAGE_LOCKED,
    STAGE_PLEDGED,
    Flow,
    FlowTerms,
)
from keeper.flows.certified_state import CertifiedState, latest_table, load_state, open_archive
from keeper.flows.payments import ALREADY_PAID, payments
from keeper.flows.terms import (
    MAX_LEGS,
    MAX_WAIT_S,
    describe_leg,
    flow_to_json,
    make_flow,
    read_flow,
    read_legs,
    token_text,
)
from keeper.settings.network import NetworkSpec
from keeper.snapshot.decision_fields import FlowOutcomeFields, fields_of
from keeper.snapshot.flow_state import flows_in
from keeper.trader.connection.session import Connection, ContractCall
from keeper.trader.venue.flow_legs import pledge_or_lock, stage_of

app = typer.Typer(
    no_args_is_help=True, help="Run atomic flows, which settle on all chains or on none."
)

app.command("plan")(plan.plan)
app.command("reduce")(reduce.reduce)
app.command("check")(check.check)

File = Annotated[Path, typer.Argument(help="flow.json, the same file for every payer.")]
Force = Annotated[
    bool, typer.Option("--force", help="Open a position by a flow even beside a stop loss.")
]
OUTCOMES = ("waiting", "commit", "abort")
"""The names of the escrow's outcome codes 0, 1 and 2."""
ESCROWED_STAGES = (STAGE_PLEDGED, STAGE_LOCKED)


def _epoch(connection: Connection) -> int:
    spec = connection.spec
    committee = spec.chain(spec.hub).contract("Committee")
    if committee is None:
        raise ConfigError("the hub has no committee", where="network.json")
    (epoch,) = connection.read(spec.hub, committee, "Committee", "current")
    return int(epoch)


@app.command()
@with_network
def draft(
    where: NetworkOptions,
    legs: Annotated[list[Path], typer.Argument(help="JSON lists of legs; all become one flow.")],
    out: Annotated[Path, typer.Option(help="Where to write the flow.")],
    within_s: Annotated[
        int,
        duration_option(
            "Time to lock the payments in escrow.", "--within", minimum=1, maximum=MAX_WAIT_S
        ),
    ] = 900,
    deposits_s: Annotated[
        int,
        duration_option("Time allowed for placing deposits.", "--deposits-within", minimum=1),
    ] = 300,
    number: Annotated[int, typer.Option(help="Distinguishes flows with identical legs.")] = 0,
    as_json: JsonFlag = False,
) -> None:
    """Add deadlines to legs, and write the flow file that every payer opens."""
    connection = where.connect()
    spec = connection.spec
    flow_legs = [leg for path in legs for leg in read_legs(spec, read_json(path), str(path))]
    now = max(
        (connection.head(chain).timestamp for chain in {leg.chain for leg in flow_legs}), default=0
    )
    arm_by = now + deposits_s if any(leg.deposit for leg in flow_legs) else 0
    terms = FlowTerms(_epoch(connection), number, arm_by, now + within_s)
    flow = make_flow(spec.id, terms, flow_legs)
    out.write_text(json.dumps(flow_to_json(flow), indent=2) + "\n")
    _print_flow(connection.spec, flow, [], as_json)


@app.command("open")
@with_network
def open_flow(
    where: NetworkOptions,
    file: File,
    key: Annotated[Path | None, typer.Option(help="Act for this payer: its key file.")] = None,
    force: Force = False,
    unused_receiver: UnusedReceiver = False,
    as_json: JsonFlag = False,
) -> None:
    """Show a flow and its id; with a key, place the payer's deposits, or lock if it has none."""
    connection = where.connect(key, unused_receiver=unused_receiver)
    flow = check.read_with_warnings(connection.spec, file)
    function = "pledge" if flow.terms.arm_by else "prepare"
    sent = [] if key is None else pledge_or_lock(connection, flow, function, force=force)
    _print_flow(connection.spec, flow, sent, as_json)


@app.command()
@with_network
def lock(
    where: NetworkOptions,
    file: File,
    key: Key,
    force: Force = False,
    unused_receiver: UnusedReceiver = False,
    as_json: JsonFlag = False,
) -> None:
    """Lock a payer's legs. This is refused, and not required, while any deposit is missing."""
    connection = where.connect(key, unused_receiver=unused_receiver)
    flow = check.read_with_warnings(connection.spec, file)
    for index, leg in enumerate(flow.legs):
        if flow.terms.arm_by and stage_of(connection, flow, index) < STAGE_PLEDGED:
            raise ConfigError(
                f"the deposit of leg {index} is not placed",
                where=f"chain {leg.chain}",
                remedy="wait for its payer; after the deposit deadline, deposits are returned",
            )
    sent = pledge_or_lock(connection, flow, "prepare", force=force)
    _print_flow(connection.spec, flow, sent, as_json)


def _print_flow(spec: NetworkSpec, flow: Flow, sent: list[str], as_json: bool) -> None:
    value = {"flow": flow.id, **flow_to_json(flow), "transactions": sent}
    if as_json:
        print_json(value)
        return
    terms = flow.terms
    rows = [("id", "0x" + flow.id.hex()), ("epoch", terms.epoch), ("number", terms.number)]
    rows += [("deposits by", terms.arm_by or "none"), ("locked by", terms.lock_by)]
    print_rows("Flow", rows)
    cells = [
        (
            *(leg.index, leg.chain, "0x" + leg.payer.hex(), token_text(spec, leg)),
            *(leg.amount, leg.deposit, describe_leg(leg)),
        )
        for leg in flow.legs
    ]
    print_table(("leg", "chain", "payer", "token", "amount", "deposit", "effect"), cells, "Legs")
    print_sent(sent)


def flows_of(state: CertifiedState) -> list[dict[str, Any]]:
    """Return every flow in the contract records of the latest cut, sorted by id."""
    # The rows are the outcomes that keepers have decided. `tables` are each chain's latest
    # contract events.
    rows = {row.flow: row for row in flows_in(state.agreed.rules).rows}
    flows: dict[bytes, dict[str, Any]] = {}
    for spec in state.spec.chains:
        records = state.tables.get(spec.id)
        if records is None:
            continue
        for lock in escrow.escrowed_legs(spec, records):
            outcome, late = escrow.outcome(spec, records, lock.flow)  # `late` has a bit per leg
            start = {"flow": lock.flow, "outcome": 0, "late": 0}
            start |= {"arm_by": lock.terms.arm_by, "lock_by": lock.terms.lock_by, "legs": []}
            flow = flows.setdefault(lock.flow, start)
            row = rows.get(lock.flow)
            flow["outcome"] = max(flow["outcome"], outcome, 0 if row is None else row.outcome)
            flow["late"] |= late | (0 if row is None else row.late)
            flow["legs"].append(_leg(lock, outcome, late))
    for flow in flows.values():
        flow["outcome"] = OUTCOMES[flow["outcome"]]
        flow["late"] = [index for index in range(MAX_LEGS) if flow["late"] >> index & 1]
        flow["legs"].sort(key=lambda leg: leg["index"])
    return [flow for _, flow in sorted(flows.items())]


def _leg(escrowed: escrow.EscrowedLeg, outcome: int, late: int) -> dict[str, Any]:
    committed_state = (
        "opened" if escrowed.leg.opens else "reduced" if escrowed.leg.trades else "paid"
    )
    released_state = {0: "escaped", 1: committed_state, 2: "returned"}[outcome]
    held_state = "locked" if escrowed.stage == STAGE_LOCKED else "deposit placed"
    if escrowed.stage == STAGE_PLEDGED and late >> escrowed.index & 1:
        held_state = "deposit lost"
    return {
        "index": escrowed.index,
        "chain": escrowed.leg.chain,
        "payer": escrowed.leg.payer,
        "token": escrowed.leg.token,
        "amount": escrowed.leg.amount,
        "deposit": escrowed.leg.deposit,
        "does": describe_leg(escrowed.leg),
        "settled": OUTCOMES[outcome],
        "state": released_state if escrowed.paid_out else held_state,
    }


def _find(state: CertifiedState, name: str) -> dict[str, Any]:
    flows = {flow["flow"]: flow for flow in flows_of(state)}
    return flows[_only_flow(flows, name)]


def _only_flow(ids: Iterable[bytes], name: str) -> bytes:
    matching = [flow for flow in ids if flow.hex().startswith(name.removeprefix("0x").lower())]
    if len(matching) != 1:
        raise ConfigError(
            f"{len(matching)} flows begin with {name!r}",
            where="FLOW",
            remedy="keeper trade flow status",
        )
    return matching[0]


Name = Annotated[str, typer.Argument(help="A flow id, or a prefix of it.")]


@app.command()
def status(
    name: Annotated[str, typer.Argument(help="A prefix of the id; all flows by default.")] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show the flows in the newest final snapshot."""
    state = load_state(home)
    flows = [_find(state, name)] if name else flows_of(state)
    if as_json:
        print_json(flows)
        return
    names = ("index", "chain", "amount", "does", "settled", "state")
    cells = [
        (flow["flow"].hex()[:16], flow["outcome"], *(leg[name] for name in names))
        for flow in flows
        for leg in flow["legs"]
    ]
    columns = ("flow", "outcome", "leg", "chain", "amount", "effect", "on its chain", "leg state")
    print_table(columns, cells, "Flows")


@app.command()
def trace(name: Name, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show one flow and this keeper's archived outcomes for it, oldest first."""
    flow = _find(load_state(home), name)
    _, _, archive = open_archive(home)
    decisions: list[dict[str, Any]] = [
        {
            "view": view.header.view,
            "sealed": view.seal is not None,
            "chain": decision.chain,
            "outcome": OUTCOMES[fields_of(decision, FlowOutcomeFields).outcome],
            **expiry_field(decision.expiry),
        }
        for view in archive.since(0)
        for decision in view.decisions
        if decision.kind == "FlowOutcome"
        and fields_of(decision, FlowOutcomeFields).flow == flow["flow"]
    ]
    if as_json:
        print_json(flow | {"decisions": decisions})
        return
    rows = [("id", "0x" + flow["flow"].hex()), ("outcome", flow["outcome"])]
    rows += [("late", ", ".join(f"leg {at}" for at in flow["late"]) or "none")]
    rows += [
        (
            f"leg {leg['index']}",
            f"{leg['amount']} on chain {leg['chain']}, {leg['does']}: {leg['state']}",
        )
        for leg in flow["legs"]
    ]
    print_rows("Flow", rows)
    cells = [(*rest, format_expiry(at)) for *rest, at in (row.values() for row in decisions)]
    print_table(("view", "sealed", "chain", "outcome", "until"), cells, "Outcomes")


@app.command()
@with_network
def pay(where: NetworkOptions, name: Name, key: Key, as_json: JsonFlag = False) -> None:
    """Pay out a flow's settled legs and forfeited deposits to their recipients."""
    connection = where.connect(key)
    if where.file is None:
        state = load_state(where.home)
        tables, flow = state.tables, _find(state, name)["flow"]
    else:
        chains = [chain for chain in connection.chains if chain.contract("Escrow")]
        tables = {
            chain.id: connection.run(chain.id, partial(latest_table, chain)) for chain in chains
        }
        locks = (lock for chain in chains for lock in escrow.escrowed_legs(chain, tables[chain.id]))
        flow = _only_flow({lock.flow for lock in locks}, name)
    sent, refused = list[str](), list[tuple[ChainId, str]]()
    for call in payments(connection.spec, tables, flow):
        try:
            sent += connection.transact(call.chain, [ContractCall(call.to, call.data)], "pay a leg")
        except LocalError as error:  # one failed payment must not block the others
            if not any(reason in str(error) for reason in ALREADY_PAID):
                refused.append((call.chain, str(error)))
    if as_json:
        rows = [{"chain": chain, "error": error} for chain, error in refused]
        print_json({"flow": flow, "transactions": sent, "refused": rows})
    else:
        print_sent(sent)
        if refused:
            print_table(("chain", "why"), refused, "Refused")
    if refused:
        raise typer.Exit(1)


@app.command()
@with_network
def escape(where: NetworkOptions, file: File, key: Key, as_json: JsonFlag = False) -> None:
    """Reclaim a payer's legs after days without an outcome, if the quorum is permanently lost.

    The escrow refuses this earlier, or if it has an outcome. It gives up atomicity: a later outcome
    no longer applies to these legs.
    """
    connection = where.connect(key)
    flow = read_flow(connection.spec, read_json(file), str(file))
    payer, sent = connection.owner, list[str]()
    for leg in flow.legs:
        if leg.payer == payer and stage_of(connection, flow, leg.index) in ESCROWED_STAGES:
            data = encode_call("Escrow", "escape", flow.id, leg.struct)
            sent += connection.transact(
                leg.chain, [ContractCall(leg.escrow, data)], "reclaim a leg"
            )
    _print_flow(connection.spec, flow, sent, as_json)
