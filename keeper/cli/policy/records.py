"""`keeper policy replay | shadow | explain | tasks | view | drill`: use records and forks.

`desk` names the venue of a decision. A drill makes every account liquidatable on a local fork, and
lets a policy liquidate it.

An uncertified bid is one that did not enter its auction. An award's `price` is the amount that its
winner pays, in µUSD.
"""

import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from functools import partial
from itertools import groupby, islice
from pathlib import Path
from typing import Annotated, Any

import msgspec
import structlog
import typer
from rich.pretty import pretty_repr

from keeper.cli.common.loop import run_async
from keeper.cli.common.options import chain_option, duration_option, was_given
from keeper.cli.common.output import JsonFlag, console, print_json, print_rows, print_table
from keeper.cli.policy.options import (
    ConfigFile,
    DataOption,
    PolicyName,
    read_config,
    user_errors,
    with_progress,
    with_reading,
)
from keeper.common.errors import ConfigError
from keeper.common.text import printable
from keeper.settings.config import load as load_config
from keeper.settings.network import load as load_network
from policies.api import Decision, Kind
from policies.backtest import report
from policies.backtest.records import own_record
from policies.backtest.records.recorded import require_decisions
from policies.data.series import ReadOptions
from policies.data.sources import as_record
from policies.records import replay
from policies.records.auction import AuctionRecord
from policies.records.bid_steps import BidSteps
from policies.records.endings import Ending
from policies.records.format import Decided, Entry, RecordReader, files_in
from policies.records.losses import is_tie, loss_in, loss_text
from policies.records.older_auctions import keeper_of
from policies.records.pretty import readable, views_in
from policies.records.tasks import TaskSummary, tasks_of
from policies.sandbox import discovery
from policies.views import DEFINITIONS

NO_OUTCOME = "The record has no outcome yet. It follows once the award's end is final"


def _reserve(text: str) -> tuple[str, str]:
    name, _, address = text.partition("=")
    if not name or not address:
        raise ValueError(f"{text!r} is not a reserve; write --token SYMBOL=ADDRESS")
    return name, address


def follow(record: Path, seconds: float) -> Iterator[Entry]:
    """Yield a record's entries, and those a node appends until `seconds` have passed."""
    until = time.monotonic() + seconds
    newest, seen = "", 0
    while True:
        for file in files_in(record):  # the node starts new files and deletes the oldest
            if file.name < newest:
                continue
            newest, seen = file.name, seen if file.name == newest else 0
            for entry in islice(RecordReader(file), seen, None):
                seen += 1
                yield entry
        if time.monotonic() >= until:
            return
        time.sleep(min(0.5, max(0.0, until - time.monotonic())))


def drill(
    home: Annotated[
        Path | None, typer.Option(help="Home whose network is forked; or give an Aave pool below.")
    ] = None,
    policy: Annotated[str, typer.Option(help="Policy to drill.")] = "liquidation",
    config: ConfigFile = None,
    rpc: Annotated[str, typer.Option(help="Endpoint of the pool's chain.")] = "",
    chain: Annotated[int, chain_option("The pool's chain.")] = 1,
    pool: Annotated[str, typer.Option(help="Aave v3 Pool.")] = "",
    data: Annotated[str, typer.Option(help="Aave v3 protocol data provider.")] = "",
    oracle: Annotated[str, typer.Option(help="Aave v3 oracle.")] = "",
    token: Annotated[
        list[str] | None, typer.Option(help="SYMBOL=ADDRESS of a reserve; repeat.")
    ] = None,
    falls: Annotated[str, typer.Option(help="Symbol of the collateral whose price falls.")] = "",
    from_block: Annotated[int, typer.Option(help="First block to search for borrowers.")] = 0,
    cache: Annotated[Path, typer.Option(help="Where the local chain's binary is kept.")] = Path(
        ".cache/anvil"
    ),
    as_json: JsonFlag = False,
) -> None:
    """Make every account liquidatable on a local fork, and liquidate each one.

    With --home, the keeper's whole network is forked, and prices move down and up until certified
    awards have closed every position. With --rpc and --pool, one Aave v3 pool is forked and its
    collateral price falls. Nothing is sent to the real chains. The exit status is 1 if an account
    was not liquidated.
    """
    from keeper.devnet.drill import aave, network

    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    with user_errors():
        spec = discovery.spec_of(policy, read_config(config), budget_ms=5_000)
        if home is not None:
            settings = load_config(home)
            forked = load_network(settings.network_file)
            endpoints = {one.id: settings.endpoints[one.id][0] for one in forked.chains}
            parent = network.newest_snapshot(settings.store_file)
            work = partial(network.drill, forked, endpoints, spec, cache, parent)
        elif rpc:
            tokens = dict(map(_reserve, token or ()))
            target = aave.target_of(rpc, chain, (pool, data, oracle), tokens, falls, from_block)
            work = partial(aave.drill, target, spec, cache)
        else:
            raise ValueError("name a keeper with --home, or an Aave v3 pool with --rpc and --pool")
        result = with_progress(None, as_json, lambda step: run_async(work, step))
    if as_json:
        print_json(result.as_json())
    else:
        rows = [
            (
                line.account,
                "yes" if line.liquidated else "NO",
                line.closes,
                report.format_usd(line.realised),
                line.why,
            )
            for line in result.lines
        ]
        print_table(("account", "liquidated", "liquidations", "realised USD", "why"), rows)
        console().print(f"{result.liquidated} of {result.accounts} accounts liquidated")
    if not result.complete:
        raise typer.Exit(1)


def shadow(
    policy: PolicyName,
    record: Annotated[Path, typer.Argument(help="Record that a running keeper writes.")],
    seconds: Annotated[float, duration_option("How long to follow it.", whole=False)] = 0.0,
    config: ConfigFile = None,
    as_json: JsonFlag = False,
) -> None:
    """Decide on a keeper's live snapshots without bond or key, and compare with the winners."""
    with user_errors():
        spec = discovery.spec_of(policy, read_config(config))
        require_decisions(record, awaited=seconds > 0)
        comparison = run_async(own_record.shadow, spec, follow(record, seconds), keeper_of(record))
    if as_json:
        print_json(asdict(comparison))
        return
    rows = [
        ("views seen", comparison.views),
        ("positions or orders it would bid on", comparison.bids),
        ("auctions", comparison.awarded),
        ("it would have won", comparison.would_win),
        ("it would have lost", comparison.would_lose),
        ("it did not bid on", comparison.unseen),
        ("predicted profit of its wins", f"{report.format_usd(comparison.profit)} USD"),
    ]
    if comparison.undecided:
        rows.insert(-2, ("the record cannot tell", comparison.undecided))
    print_rows(f"{policy} in shadow mode", rows)
    _print_lacks(comparison.lacks)


def _print_lacks(lacks: Iterable[str]) -> None:
    for lack in filter(None, dict.fromkeys(lacks)):
        console().print(f"In some auctions, {lack}.", markup=False)


def replay_(
    context: typer.Context,
    record: Annotated[Path, typer.Argument(help="Record of a keeper, of this machine or another.")],
    policy: Annotated[
        str, typer.Option(help="Policy that decided, if not the one that the record names.")
    ] = "liquidation",
    config: ConfigFile = None,
    venue: Annotated[
        str,
        typer.Option("--venue", help="Third-party venue; default: the network's tasks."),
    ] = "",
    as_json: JsonFlag = False,
) -> None:
    """Run a policy on a record's market states, and compare its decisions with the recorded ones.

    Exits with status 1 if a decision differs. The wording of a reason is not compared.
    """
    with user_errors():
        if not was_given(context, "policy"):
            policy = _installed(replay.first_policy_name(record, venue), record)
        spec = discovery.spec_of(policy, read_config(config))
        result = run_async(replay.replay, spec, record, venue)
    facts = {**asdict(result), "same": not result.different}
    if as_json:
        print_json(facts)
    else:
        differ = len(result.different)
        summary = (
            f"{differ} of {result.views} views differ" if differ else "every decision is the same"
        )
        console().print(f"{policy} over {result.views} views of {record}: {summary}")
        if result.reworded:
            console().print(f"{result.reworded} views differ only in the wording of a reason")
        rows = [
            (change.view, change.task.hex()[:12], change.then, change.now)
            for change in result.changes
        ]
        if rows:
            print_table(("view", "task", "then", "now"), rows[:20])
    if result.different:
        raise typer.Exit(1)


def _installed(policy: str, record: Path) -> str:
    """Return the policy that a record names, if it can be found by that name alone."""
    try:
        discovery.spec_of(policy)
    except LookupError as error:
        raise ConfigError(
            f"{policy} decided, which is not installed here",
            where=str(record),
            remedy="give its location with --policy: module:Class or path/to/file.py:Class",
        ) from error
    return policy


def explain(
    task: Annotated[str, typer.Argument(help="Task id in hex, or its first digits.")],
    record: Annotated[
        Path, typer.Argument(help="Record of the keeper that decided, or its folder.")
    ],
    policy: Annotated[
        str | None, typer.Option(help="Replay the task with this policy, and compare.")
    ] = None,
    config: ConfigFile = None,
    as_json: JsonFlag = False,
) -> None:
    """Show the decisions on a task, their views, and the result."""
    with user_errors():
        require_decisions(record)
        matching = replay.tasks_with_prefix(record, task)
        if len(matching) != 1:
            raise ConfigError(
                f"{len(matching)} tasks start with {task!r}",
                where=str(record),
                remedy="give more of its digits; `keeper policy tasks` lists all"
                if matching
                else "`keeper policy tasks` lists all",
            )
        history = replay.history_of(record, matching[0])
        replayed = None
        if policy is not None:
            spec = discovery.spec_of(policy, read_config(config))
            venue = history.decisions[0][0].desk
            replayed = run_async(replay.replay, spec, record, venue, history.task)
    if as_json:
        print_json(_history_json(history, replayed))
        return
    for line in _history_lines(history):
        console().print(line, highlight=False, markup=False)
    if replayed is not None:
        console().print(_replay_text(policy, history, replayed))


def _replay_text(policy: str | None, history: replay.TaskHistory, replayed: replay.Replay) -> str:
    # The fallback is the built-in policy that decides when the configured one fails.
    if all(entry.source == "fallback" for entry, _ in history.decisions):
        return f"{policy} was not replayed: only the built-in fallback policy decided on this task."
    if not replayed.changes:
        return f"In a replay, {policy} makes the same decisions."
    change = replayed.changes[0]
    return f"In a replay, {policy} decides differently at view {change.view}: {change.now}"


def _history_json(history: replay.TaskHistory, replayed: replay.Replay | None) -> dict[str, Any]:
    return {
        "task": history.task,
        "decisions": [_decision_json(entry, decision) for entry, decision in history.decisions],
        "views": [{"view": view, "hash": digest} for view, digest in history.views],
        "bids": [bid.price for bid in history.bids],
        "uncertified": [
            {"view": bid.view, "price": bid.price, "cause": bid.cause}
            for bid in history.uncertified
        ],
        "awards": list(map(_auction_json, history.awards, history.bid_steps, strict=False)),
        "outcomes": [
            {"view": ended.view, "outcome": ended.outcome, "cause": ended.cause}
            for ended in history.endings
        ],
        "transactions": [sending.hash for sending in history.sent],
        "receipts": [
            {
                "status": receipt.status,
                "gas_used": receipt.gas_used,
                "predicted": receipt.predicted,
                "realised": receipt.realised,
            }
            for receipt in history.received
        ],
        "replay": None if replayed is None else asdict(replayed),
    }


def _auction_json(auction: AuctionRecord, steps: BidSteps | None) -> dict[str, Any]:
    return {
        "price": auction.price,
        "ranks": list(auction.ranks),
        "view": auction.view,
        "bids": [msgspec.structs.asdict(bid) for bid in auction.bids],
        "lacks": auction.lacks,
        "own_bid": None if steps is None else _steps_json(steps),
    }


def _steps_json(steps: BidSteps) -> dict[str, Any]:
    return {
        "asked": steps.sent.asked,
        "fixed": steps.sent.is_fixed,
        "seen_bonus": steps.sent.seen_bonus,
        "sent": steps.sent.price,
        "bonus": steps.bonus,
        "scaled": steps.sent.scaled_to(steps.bonus),
        "counted": steps.counted,
    }


def _decision_json(entry: Decided, decision: Decision) -> dict[str, Any]:
    return {
        "view": entry.view,
        "by": entry.source,
        "what": decision.__struct_config__.tag,
        "why": decision.why,
        "fault": entry.fault,
    }


def _history_lines(history: replay.TaskHistory) -> Iterator[str]:
    """Yield the history of a task in sentences. Consecutive equal decisions appear once."""
    yield f"Task {history.task.hex()}"
    lines: list[tuple[int, str]] = []
    endings = {ended.view: f"The award ended as {ended.describe()}" for ended in history.endings}
    for auction, steps in zip(history.awards, history.bid_steps, strict=True):
        lines += ((auction.view, line) for line in _auction_lines(auction, history.keeper, steps))
        if auction.winner == history.keeper:
            lines.append((auction.view, f"  {endings.get(auction.view, NO_OUTCOME)}."))
    for summary, group in groupby(history.decisions, key=lambda pair: (pair[0].source, pair[1])):
        entries = [entry for entry, _ in group]
        first, last = entries[0].view, entries[-1].view
        when = f"View {first}" if first == last else f"Views {first} to {last}"
        lines.append((first, f"{when}: {summary[0]} {replay.describe_decision(summary[1])}"))
        if entries[0].fault:
            lines.append((first, f"  because the policy had failed: {entries[0].fault}"))
    for lost in history.uncertified:
        bid = f"this keeper's bid of {report.format_usd(lost.price)} USD"
        lines.append((lost.view, f"View {lost.view}: {bid} was not certified: {lost.cause}"))
    yield from (line for _, line in sorted(lines, key=lambda pair: pair[0]))
    for sent in history.sent:
        yield f"Sent {sent.step} on chain {sent.chain}: 0x{sent.hash.hex()}"
    for receipt in history.received:
        outcome = "succeeded" if receipt.status else "failed"
        yield (
            f"{receipt.step} {outcome} with {receipt.gas_used:,} gas; predicted"
            f" {report.format_usd(receipt.predicted)} USD,"
            f" realised {report.format_usd(receipt.realised)}"
        )


def _auction_lines(auction: AuctionRecord, keeper: bytes, steps: BidSteps | None) -> Iterator[str]:
    def name(bidder: bytes) -> str:
        return "this keeper" if bidder == keeper else bidder.hex()

    price = report.format_usd(auction.price)
    yield f"View {auction.view}: awarded to {name(auction.winner)} for {price} USD"
    for bid in auction.bids:
        remark = "" if bid.counted else ", which the rules set aside"
        yield f"  Bid of {name(bid.bidder)}: {report.format_usd(bid.price)} USD{remark}"
        if steps and bid.bidder == keeper:
            yield f"    {steps.describe(lambda amount: f'{report.format_usd(amount)} USD')}"
    if loss := loss_in(auction, keeper, steps):
        yield f"  This keeper lost. {loss_text(loss, tied=is_tie(auction, keeper))}."
    if auction.lacks:
        yield f"  The record is incomplete: {auction.lacks}"


def tasks(
    record: Annotated[Path, typer.Argument(help="Record of a keeper, or its folder.")],
    as_json: JsonFlag = False,
) -> None:
    """List every task a keeper decided on, with a row for each of its auctions, for `explain`."""
    with user_errors():
        listings = tasks_of(record)
    if as_json:
        rows = [asdict(listing) for listing in listings]
        print_json([{key: row[key] for key in row if key != "has_bid"} for row in rows])
        return

    def usd(amount: int | None) -> str:
        return "-" if amount is None else report.format_usd(amount)

    header = ("task", "view", "decisions", "latest decision", "bid", "best rival", "award")
    print_table(
        (*header, "won", "realised"),
        [
            (
                listing.task.hex()[:12],
                listing.first_view,
                listing.decisions,
                listing.last,
                usd(listing.bid if listing.has_bid else None),
                usd(listing.rival_bid),
                usd(listing.price),
                _won_text(listing),
                usd(listing.realised),
            )
            for listing in listings
        ],
        "money in USD",
    )
    for listing in listings:
        if listing.outcome not in (None, Ending.EXECUTED):
            line = f"{listing.task.hex()[:12]} ended as {listing.outcome}: {listing.cause}."
            console().print(printable(line), markup=False, soft_wrap=True)
    _print_lacks(listing.lacks for listing in listings)


def _won_text(listing: TaskSummary) -> str:
    if listing.winner is None:
        return "-"
    if listing.won:
        return f"yes: {listing.outcome or 'no outcome yet'}"
    return "no" if listing.lost is None else f"no: {listing.lost.replace('_', ' ')}"


@with_reading
def view(
    read_options: ReadOptions,
    record: Annotated[Path, typer.Argument(help="A record, any price file, or a named day.")],
    data: DataOption = Path(),
    number: Annotated[
        int, typer.Option(min=0, help="The number of the view; 0: the first with a task.")
    ] = 0,
    kind: Annotated[
        Kind | None, typer.Option(help="In a keeper's record, the views of this kind of policy.")
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Print one view (market state) as a policy receives it."""
    with user_errors(), as_record(str(record), read_options, data=data) as path:
        views = views_in(path, DEFINITIONS[kind].label if kind else None)
        if number:
            selected = next((view for view in views if view.view == number), None)
        else:
            selected = next(
                (view for view in views if view.tasks or kind not in (None, Kind.LIQUIDATION)), None
            )
        if selected is None:
            description = f"view {number}" if number else "view with a task"
            raise ConfigError(f"no {description}", where=str(record))
    content = readable(selected)
    if as_json:
        print_json(content)
    else:
        console().print(pretty_repr(content, max_length=12, max_width=100), highlight=False)
