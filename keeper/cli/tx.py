"""`keeper tx`: this keeper's requests to send a transaction, with their attempts and outcomes.

    list       the latest requests, one line each
    show       one request with every transaction signed for it
    explain    its history, and a remedy if it did not succeed

The commands only read the ledger, the database of these requests, so the node may be running. A
request is selected by a prefix of its id or of one of its transaction hashes.

The JSON output calls a stored request a `task`, and the role of its sending account a `lane`.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_rows, print_table
from keeper.common.errors import ConfigError
from keeper.common.reasons import long, short
from keeper.common.storage.store import Store
from keeper.settings import config
from keeper.transactions.ledger import Attempt, Event, LedgerTask, TransactionLedger
from keeper.transactions.request import Status, TaskState

app = typer.Typer(no_args_is_help=True, help="List the transactions that this keeper sent.")

Name = Annotated[
    str, typer.Argument(help="Prefix of a request id or of a transaction hash, in hex.")
]

_SENTENCES = {
    "planned": "The request was stored before any other step.",
    "signed": "A transaction was signed and stored before it was sent.",
    "sent": "An endpoint accepted it.",
    "mined": "A block contains it.",
    "final": "That block is finalized.",
    "dropped": "It was dropped before anything was signed; it cost nothing.",
    "superseded": "Its nonce went to another transaction.",
}


@contextmanager
def _ledger(home: Path) -> Iterator[TransactionLedger]:
    path = config.load(home.resolve()).store_file
    if not path.exists():
        raise ConfigError(
            "this home has no transaction ledger yet", where=str(path), remedy="keeper run"
        )
    with closing(Store(path, read_only=True)) as store:
        yield TransactionLedger(store)


def _find(ledger: TransactionLedger, name: str) -> LedgerTask:
    text = name.removeprefix("0x")
    if not text or any(digit not in "0123456789abcdefABCDEF" for digit in text):
        raise ConfigError(f"{name!r} is not hexadecimal", remedy="keeper tx list shows request ids")
    keys = ledger.find(text)
    if len(keys) != 1:
        problem = f"{len(keys)} requests start" if keys else "no request starts"
        raise ConfigError(f"{problem} with {name}", remedy="keeper tx list shows request ids")
    task = ledger.task(keys[0])
    assert task is not None, "a key that was found has a task"
    return task


def _status(task: LedgerTask) -> str:
    """Return the outcome of a closed task, or the state of an open one."""
    return task.state.value if task.open else task.outcome.status.value


def _attempt(attempt: Attempt) -> dict[str, Any]:
    return {
        "hash": attempt.hash,
        "cancels": attempt.cancels,
        "tip_wei": attempt.offer.tip,
        "max_fee_wei": attempt.offer.max_fee,
        "gas": attempt.gas,
        "signed_at_block": attempt.block,
    }


def _json(task: LedgerTask) -> dict[str, Any]:
    request, outcome = task.request, task.outcome
    return {
        "task": request.key,
        "chain": request.chain,
        "lane": request.role.value,
        "state": task.state.value,
        "status": _status(task),
        "reason": outcome.reason.value if outcome.reason else None,
        "why": request.why,
        "to": request.to,
        "data": request.data,
        "value_wei": request.value,
        # Despite the key's name, the deadline is a block number or a time in unix seconds.
        "deadline_block": request.deadline,
        "fee_cap_wei": request.fee_cap,
        "sender": task.sender,
        "nonce": task.nonce,
        "transaction": outcome.transaction or None,
        "block": outcome.block or None,
        "fee_wei": outcome.fee,
        "attempts": [_attempt(attempt) for attempt in task.attempts],
    }


@app.command("list")
def list_tasks(
    home: Home = Path(),
    state: Annotated[TaskState | None, typer.Option(help="Only requests in this state.")] = None,
    limit: Annotated[int, typer.Option(min=1, max=10_000, help="How many requests to list.")] = 20,
    as_json: JsonFlag = False,
) -> None:
    """Show the newest requests. A request may have several transactions, with rising fees."""
    with _ledger(home) as ledger:
        tasks = ledger.recent(limit, state)
    if as_json:
        print_json([_json(task) for task in tasks])
        return
    print_table(
        ("request", "chain", "account", "nonce", "status", "why"),
        [
            (
                task.request.key.hex()[:12],
                task.request.chain,
                task.request.role.value,
                "–" if task.nonce is None else task.nonce,
                _status(task) + (f": {short(reason)}" if (reason := task.outcome.reason) else ""),
                task.request.why,
            )
            for task in tasks
        ],
    )


@app.command()
def show(name: Name, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show one request and every transaction signed for it."""
    with _ledger(home) as ledger:
        task = _find(ledger, name)
    shown = _json(task)
    if as_json:
        print_json(shown)
        return
    attempts = shown.pop("attempts")
    labels, rows = {"task": "request", "lane": "account"}, []
    for key, value in shown.items():
        text = "0x" + value.hex() if isinstance(value, bytes) else value
        rows.append((labels.get(key, key), "–" if value is None else text))
    print_rows("Request", rows)
    print_table(
        ("transaction", "for", "tip", "max fee", "gas", "at block"),
        [
            (
                "0x" + attempt["hash"].hex(),
                "cancelling" if attempt["cancels"] else "the request",
                attempt["tip_wei"],
                attempt["max_fee_wei"],
                attempt["gas"],
                attempt["signed_at_block"],
            )
            for attempt in attempts
        ],
    )


def advice(task: LedgerTask) -> str:
    """Return a sentence for the operator about a task's current state."""
    match task.outcome.status:
        case Status.SUCCEEDED:
            return "It succeeded." if not task.open else "It is mined; its block may still change."
        case Status.REVERTED:
            return "It was mined and reverted: nothing happened, and the gas is paid."
        case Status.SUPERSEDED | Status.DROPPED:
            reason = task.outcome.reason
            return "It was not executed." + (f" {long(reason)}" if reason else "")
        # RECORDED is accepted but not mined, REHEARSED only simulated, and REFUSED never stored.
        case Status.RECORDED | Status.REHEARSED | Status.REFUSED:
            return "It is still open: a running keeper checks it at every block."


@app.command()
def explain(name: Name, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show the history of one request."""
    with _ledger(home) as ledger:
        task = _find(ledger, name)
        history = ledger.history(task.request.key)
    if as_json:
        story = [{"at": event.at, "state": event.state, "text": event.text} for event in history]
        print_json({"task": task.request.key, "story": story, "advice": advice(task)})
        return
    out = console()
    out.print(f"Request {task.request.key.hex()}: {task.request.why or 'no reason given'}")
    for event in history:
        out.print(_line(event))
    out.print(advice(task))


def _line(event: Event) -> str:
    when = datetime.fromtimestamp(event.at, UTC).strftime("%Y-%m-%d %H:%M:%S")
    return f"{when}  {event.state:<10} {_SENTENCES[event.state]} {event.text}".rstrip()
