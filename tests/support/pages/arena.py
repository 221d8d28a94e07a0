"""Compare the pages of a running arena with its chains' logs and with the trader's client."""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.common.amounts import format_units
from keeper.contracts.records.vault import ACCOUNT_OWNER_TOPIC
from keeper.devnet import control
from keeper.devnet.cluster import keeper_command
from keeper.trader.client import Client
from keeper.web.client import get_json, request_sync
from tests.support.figures import at_least, at_most, figure
from tests.support.pages.browser import Browser, chromium
from tests.support.pages.colours import GREEN_S, seconds_of_green, until_green
from tests.support.pages.sentences import (
    EXECUTED_FILTER,
    SIZE_DECIMALS,
    ExecutedLog,
    all_events,
    execution_events,
    false_sentences,
)
from tests.support.resource_usage import family, progress

SETTLED_BLOCKS = 20
"""The newest blocks are left out, because the arena plays on and they may not be final."""
START_S = 300


def _get(port: int, path: str) -> Any:
    return trio.run(get_json, "127.0.0.1", port, path)


def _rpc(url: str, method: str, *params: object) -> Any:
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return request_sync("POST", url, json=body, max_bytes=256 << 20).json()["result"]


def _logs(devnet: control.Control, topics: Sequence[str]) -> list[Any]:
    query = {"fromBlock": "0x0", "topics": topics}
    return [log for url in devnet.chains.values() for log in _rpc(url, "eth_getLogs", query)]


@contextmanager
def running_arena(folder: Path) -> Iterator[control.Control]:
    """Run the arena, and yield once its traders have begun."""
    command = *keeper_command(), "devnet", "up", "--scenario=arena", "--keep", f"--dir={folder}"
    output, end = folder.with_name("output"), time.monotonic() + START_S
    with output.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=file) as devnet:
        try:
            while "take turns" not in output.read_text():
                assert devnet.poll() is None, output.read_text()
                assert time.monotonic() < end, output.read_text()
                time.sleep(1)
            yield control.read(folder)
        finally:
            devnet.terminate()


def print_sentences(devnet: control.Control, last_block: int) -> None:
    """Print how many events of executions, on all keepers, differ from the logs or are missing."""
    histories = {
        _get(port, "/status")["address"]: trio.run(all_events, partial(get_json, "127.0.0.1", port))
        for port in (keeper["http_port"] for keeper in devnet.keepers)
    }
    logs = list(map(ExecutedLog.of, _logs(devnet, EXECUTED_FILTER)))
    false = [text for me, events in histories.items() for text in false_sentences(events, logs, me)]
    told = [execution_events(events) for events in histories.values()]
    settled = {log.transaction for log in logs if log.block <= last_block}
    missing = sum(
        len(settled - {fact["value"] for event in events for fact in event["facts"]})
        for events in told
    )
    for text in false:
        progress(text)
    figure("arena.executions_of_nothing", sum(not log.size for log in logs), f"of {len(logs)}")
    at_most("arena.false_events", len(false), f"of {sum(map(len, told))} on all keepers", 0)
    at_most("arena.missing_events", missing, f"of {len(settled) * len(told)}", 0)


def _found(port: int, wallet: str) -> dict[str, Any]:
    """Return the auctions that a search for a wallet finds, by their IDs."""
    auctions: dict[str, Any] = {}
    before: object = ""
    while before is not None:
        page = _get(port, f"/network/search?q={wallet}&before={before}")
        auctions |= {auction["id"]: auction for auction in page["auctions"]}
        before = page["older"]
    return auctions


def _difference(shown: Mapping[str, Any] | None, log: ExecutedLog, history: Any) -> str:
    """Return how the explorer's liquidation differs from the client's history."""
    if not (shown and (done := shown["liquidation"])):
        return "it is not found"
    (entry,) = (one for one in history.entries if one.transaction == log.transaction)
    payments = [one for one in history.movements if one.kind not in ("deposit", "withdrawal")]
    later = [one for one in payments if one.amount < 0 and one.time >= entry.time]
    paid = {(one.transaction, -one.value_uusd) for one in later}
    differences = {
        "time": done["at_ms"] != 1000 * entry.time,
        "size": done["size"] != format_units(abs(entry.size), SIZE_DECIMALS),
        # The client derives the price from a result in µUSD.
        "price": abs(done["price_e8"] - entry.price_e8) * log.size > 200 * 10**SIZE_DECIMALS,
        "bonus": done["bonus_uusd"] != entry.fee_uusd,
        "payment": not {(one["transaction"], one["uusd"]) for one in done["payments"]} <= paid,
        "lack of a payment": shown["stage"] == "paid"
        and not (done["payments"] or done["bad_debt_uusd"]),
    }
    names = [name for name, differs in differences.items() if differs]
    return f"{', '.join(names)}: {shown['stage']} {done}; {entry!r}; {paid}" if names else ""


def print_liquidations(devnet: control.Control, last_block: int) -> None:
    """Print the share of the liquidations that their wallets find on the other keepers."""
    owners = _logs(devnet, ["0x" + ACCOUNT_OWNER_TOPIC.hex()])
    wallets = {
        log["topics"][1]: "0x" + (log["topics"][2:] or [log["data"]])[0][-40:] for log in owners
    }
    logs = map(ExecutedLog.of, _logs(devnet, EXECUTED_FILTER))
    closed = [log for log in logs if log.size and log.block <= last_block]
    ports = {_get(at["http_port"], "/status")["address"]: at["http_port"] for at in devnet.keepers}
    exact, paid, debts = 0, set[str](), set[str]()
    for account in {log.account for log in closed}:
        found = {keeper: _found(port, wallets[account]) for keeper, port in ports.items()}
        client = Client(devnet.folder, address=wallets[account], state_dir=devnet.folder / "client")
        history = client.history(200)
        for log in (one for one in closed if one.account == account):
            others = [at.get(log.task) for keeper, at in found.items() if keeper != log.keeper]
            differences = {_difference(shown, log, history) for shown in others} - {""}
            exact += not differences
            for text in differences:
                progress(f"{log}: {text}")
            for done in (shown["liquidation"] for shown in others if shown and not differences):
                paid |= {log.task} if done["payments"] else set()
                debts |= {log.task} if done["bad_debt_uusd"] else set()
    at_least("arena.liquidations_found", exact, f"of {len(closed)}", max(1, len(closed)))
    figure("arena.liquidations_with_payments", len(paid), f"of {len(closed)}")
    figure("arena.liquidations_with_bad_debt", len(debts), f"of {len(closed)}")


@contextmanager
def _suspended(devnet: control.Control, word: str) -> Iterator[None]:
    """Suspend the devnet's process whose command line has a word."""
    pid = next(
        child
        for child in family(devnet.pid)[1:]
        if word in Path(f"/proc/{child}/cmdline").read_text().split("\0")
    )
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def _print_green(devnet: control.Control, browser: Browser, name: str, path: str) -> None:
    keeper = devnet.keepers[0]
    browser.open(f"http://127.0.0.1:{keeper['http_port']}/{path}")
    until_green(browser)
    with _suspended(devnet, keeper["home"]):
        at_most(f"arena.green.{name}.hung_keeper", seconds_of_green(browser, 30), "s", GREEN_S)
    until_green(browser)
    with _suspended(devnet, list(devnet.chains)[-1]):
        while _get(keeper["http_port"], "/readyz")["ready"]:
            time.sleep(0.1)
        at_most(f"arena.green.{name}.stopped_chain", seconds_of_green(browser, 30), "s", GREEN_S)


def print_pages(seconds: float) -> None:
    """Let the arena play, and print the figures of its events and its explorer."""
    with tempfile.TemporaryDirectory() as folder, running_arena(Path(folder) / "net") as devnet:
        time.sleep(seconds)
        heads = (int(_rpc(url, "eth_blockNumber"), 16) for url in devnet.chains.values())
        last_block = min(heads) - SETTLED_BLOCKS
        print_sentences(devnet, last_block)
        print_liquidations(devnet, last_block)


def print_green() -> None:
    """Print for how long each page stays green after a keeper hangs, or after /readyz fails."""
    with (
        tempfile.TemporaryDirectory() as folder,
        running_arena(Path(folder) / "net") as devnet,
        chromium(Path(folder)) as browser,
    ):
        for name, path in (("live_page", "network"), ("dashboard", "")):
            _print_green(devnet, browser, name, path)
