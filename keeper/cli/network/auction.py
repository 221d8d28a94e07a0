"""`keeper network auction list | show`: tasks, rounds and awards in the latest finalized view.

    open      a position that must be closed and has not been awarded yet
    awarded   its ranks, price, time windows on the target chain's clock, and how it ends

A task or an award is selected by a prefix of its id, of its account id, or of the id that policies
use for it. Its bids come from the keeper's record.

An award is voided if its account recovers. A round is one commit-reveal auction: it collects
commitments, freezes them, and the bidders then reveal their bids.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from keeper.cli.common.output import (
    Home,
    JsonFlag,
    format_expiry,
    print_json,
    print_out,
    print_rows,
    print_table,
)
from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError
from keeper.common.units import symbol_text
from keeper.flows.certified_state import open_archive
from keeper.snapshot.archive import Archive
from keeper.snapshot.competition.order_state import describe
from keeper.snapshot.competition.state import (
    AWARD_STATE,
    AwardState,
    OpenAward,
    SealedCharge,
    auctions_in,
)
from keeper.snapshot.competition.tasks.task import LiquidationTask
from policies.records.auction import AuctionRecord
from policies.records.format import RecordError, RecordReader

app = typer.Typer(no_args_is_help=True, help="Inspect auction tasks, rounds and awards.")


def _state(archive: Archive, home: Path) -> tuple[int, AwardState]:
    """Return the latest finalized view and its auction state."""
    newest = archive.newest_state()
    if newest is None or AWARD_STATE not in newest[1].rules:
        raise ConfigError(
            "this keeper has no finalized view yet", where=str(home), remedy="keeper status"
        )
    return newest[0], auctions_in(newest[1].rules)


def _task(task: LiquidationTask) -> dict[str, Any]:
    return {
        "task": task.id,
        "subject": task.target.subject,
        "account": task.target.account,
        "chain": task.target.chain,
        "market": symbol_text(task.target.market),
        "since_view": task.view,
        "size": task.size,
        "value_uusd": task.value,
        "bonus_uusd": task.bonus,
        "reserve_uusd": task.reserve,
    }


def _penalty(penalty: SealedCharge) -> dict[str, Any]:
    return {
        "task": penalty.charge.task,
        "keeper": penalty.charge.keeper,
        "wei": penalty.charge.amount,
        "until": penalty.until,
    }


def _award(award: OpenAward) -> dict[str, Any]:
    return _task(award.task) | {
        "price_uusd": award.price,
        "ranks": list(award.ranks),
        "lock": award.lock,  # the part of the winner's bond that is at stake
        "start": award.start,
        "exclusive_until": award.start + award.exclusive,
        "step": award.step,  # the length of each later rank's window
        "open_at": award.open_at,  # the end of the last rank's window
        "last": award.last,  # the expiry
        "ill_ever_since": award.liable,  # liquidatable since the award, so a no-show is slashed
        "void_on_its_way": bool(award.void_until),  # a decision to void it is pending
    }


@app.command("list")
def list_(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List open tasks, rounds and awards."""
    _, _, archive = open_archive(home)
    view, state = _state(archive, home)
    if as_json:
        print_json(
            {
                "view": view,
                "collecting": state.collecting,
                "revealing": [[r.view, len(r.frozen), len(r.opened)] for r in state.revealing],
                "tasks": [_task(task) for task in state.tasks],
                "awards": [_award(award) for award in state.awards],
                "no_shows": [[miss.keeper, miss.count] for miss in state.missed],
                "penalties": [_penalty(decision) for decision in state.in_flight],
                "orders": describe(state.orders),
            }
        )
        return
    rounds = "; ".join(
        f"round of view {r.view}: {len(r.opened)} of {len(r.frozen)} keepers have revealed"
        for r in state.revealing
    )
    collecting = f"round of view {state.collecting}" if state.collecting else "no round"
    print_rows(
        f"View {view}",
        [("collecting bids", collecting), ("revealing bids", rounds or "no round")],
    )
    columns = ("task", "account", "chain", "market", "size", "minimum price", "since view")
    _print_list(
        columns,
        [
            (
                task.id.hex()[:12],
                task.target.account,
                task.target.chain,
                symbol_text(task.target.market),
                task.size,
                dollars(task.reserve),
                task.view,
            )
            for task in state.tasks
        ],
        "Open tasks",
    )
    awarded = ("task", "winner", "ranked keepers", "price", "winner only until", "expires", "state")
    _print_list(awarded, [_award_row(award) for award in state.awards], "Awards")
    # Keepers bid for a cross-chain order with a rebate, which the filler pays to the user.
    if orders := describe(state.orders):
        cells = [
            (row["order"][2:14], row["state"], row["keeper"] or "", dollars(row["rebate_uusd"]))
            for row in orders
        ]
        print_table(("order", "state", "keeper", "rebate"), cells, "Orders")
    if state.in_flight:
        due = [
            (
                decision.charge.keeper,
                decision.charge.amount,
                format_expiry(decision.until),
            )
            for decision in state.in_flight
        ]
        print_table(("keeper", "wei", "until"), due, "Pending penalties")


def _print_list(columns: Sequence[str], rows: Sequence[Sequence[object]], title: str) -> None:
    if rows:
        print_table(columns, rows, title)
    else:
        print_out(f"{title}: none")


def _award_row(award: OpenAward) -> tuple[object, ...]:
    times = format_expiry(award.start + award.exclusive), format_expiry(award.last)
    status = "to be voided" if award.void_until else "open"
    winner, price = award.ranks[0], dollars(award.price)
    return (award.task.id.hex()[:12], winner, len(award.ranks), price, *times, status)


def _recorded_auctions(folder: Path, prefix: str) -> list[AuctionRecord]:
    """Return the auctions with such an id, from the newest record that has any."""
    found: list[AuctionRecord] = []
    for file in sorted(folder.glob("*.fkrec"), reverse=True):
        with suppress(RecordError, FileNotFoundError):  # the keeper deletes its oldest records
            auctions = (entry for entry in RecordReader(file) if isinstance(entry, AuctionRecord))
            found.extend(auction for auction in auctions if _matches(_auction(auction), prefix))
        if found:
            break
    return found


def _auction(auction: AuctionRecord) -> dict[str, Any]:
    return {
        "task": auction.id,
        "subject": auction.task,
        "account": auction.account,
        "state": "ended",
        "price_uusd": auction.price,
        "ranks": list(auction.ranks),
        "bids": [msgspec.structs.asdict(bid) for bid in auction.bids],
    }


def _matches(row: dict[str, Any], prefix: str) -> bool:
    return any(row.get(key, b"").hex().startswith(prefix) for key in ("task", "subject", "account"))


@app.command()
def show(
    name: Annotated[str, typer.Argument(help="Prefix of a task id or of an account id, in hex.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show one task with its bids and this keeper's archived decisions about it."""
    _, _, archive = open_archive(home)
    _, state = _state(archive, home)
    prefix = name.removeprefix("0x").lower()
    rows_by_task: dict[str, dict[str, Any]] = {}
    for task in state.tasks:
        rows_by_task[task.id.hex()] = _task(task) | {"state": "open"}
    for award in state.awards:
        rows_by_task[award.task.id.hex()] = _award(award) | {"state": "awarded"}
    awarded = {award.id for award in state.orders.awards}
    awarded |= {duty.id for duty in state.standby.roster.duties}
    for auction in _recorded_auctions(home / "records", prefix):
        ongoing = {"state": "awarded"} if auction.id in awarded else {}
        key = auction.id.hex()
        rows_by_task[key] = _auction(auction) | rows_by_task.get(key, ongoing)
    # An Attestation voids an award, and a Penalty is a charge against a keeper's bond.
    history = [
        (view.header.view, decision)
        for view in archive.since(0)
        for decision in view.decisions
        if decision.kind in ("Award", "Attestation", "Penalty")
    ]
    for _, decision in history:
        if decision.kind == "Award":
            # `fields` are the values in a decision's leaf; an award's second one is the account.
            row: dict[str, Any] = {
                "task": decision.key,
                "account": decision.fields[1],
                "state": "ended",
            }
            rows_by_task.setdefault(decision.key.hex(), row)
    matching = {task: row for task, row in rows_by_task.items() if _matches(row, prefix)}
    if not prefix or not matching:
        raise ConfigError(f"no task {name!r} is known here", remedy="keeper network auction list")
    value = [
        row
        | {
            "decisions": [
                {"view": view, "kind": decision.kind, "chain": decision.chain}
                for view, decision in history
                if bytes.fromhex(task) in (decision.key, decision.fields[0])
            ]
        }
        for task, row in sorted(matching.items())
    ]
    if as_json:
        print_json(value)
        return
    for row in value:
        decisions, bids = row.pop("decisions"), row.pop("bids", ())
        print_rows("Task", [(key, _text(item)) for key, item in row.items()])
        if bids:
            offers = [
                (bid["bidder"], dollars(bid["price"]), "" if bid["counted"] else "set aside")
                for bid in bids
            ]
            print_table(("keeper", "bid", ""), offers)
        cells = [(decision["view"], decision["kind"], decision["chain"]) for decision in decisions]
        print_table(("view", "decision", "chain"), cells)


def _text(value: object) -> object:
    if isinstance(value, bytes):
        return "0x" + value.hex()
    if isinstance(value, list):
        return ", ".join(str(_text(element)) for element in value)
    return value
