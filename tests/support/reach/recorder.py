"""Record the states that a checker enters, as a side effect of its run.

    scripts/bench CHECKER ──▶ FOLDER/CHECKER.COMMIT, one line for each item

`scripts/bench` names that file in `FLOWKEEPER_REACH_RECORD`. Without it, nothing is recorded, so
tests do not count. Each process appends an item at its first sight, also a forked copy.

Anvil and py-evm show every call of a transaction. revm shows only the outermost call and the logs,
so `_INNER_CALLS` infers the others. A call counts only if it succeeds, and only in today's code of
a contract.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import cache, wraps
from pathlib import Path
from typing import Any

RECORD = os.environ.get("FLOWKEEPER_REACH_RECORD", "")
ARTIFACTS = Path(__file__).resolve().parents[3] / "keeper" / "contracts" / "artifacts"

Log = tuple[bytes, tuple[bytes, ...], bytes]
"""The address, the topics and the data."""

_INNER_CALLS = {
    ("Awards.execute", "Perps.Position"): "Perps.liquidate",
    ("Escrow.pay", "Perps.Ordered"): "Perps.open_for",
    ("Escrow.pay", "Perps.Ordered to close"): "Perps.reduce_for",
    ("Escrow.prepare", "Perps.Promised"): "Perps.promise",
    ("Perps.fill", "Perps.Position"): "Perps.carry_out",
    ("Standby.claim", "DevToken.Transfer"): "Standby.pay_step",
    ("Standby.fill", "DevToken.Approval"): "Standby.repay_step",
    ("Vault.release", "DevToken.Transfer"): "Breaker.let_out",
}
"""A call on revm and one of its events → the inner call that this proves."""

_seen = set[str]()


def note(item: str) -> None:
    """Append an item to the record, unless this process has done so."""
    if item not in _seen:
        _seen.add(item)
        with Path(RECORD).open("a") as file:
            file.write(item + "\n")


@cache
def _contracts() -> dict[bytes, dict[bytes, str]]:
    """Return, by runtime code, the names of a contract's selectors and of its events' topics."""
    # A benchmark installs its clock before it imports the product.
    from keeper.common.hashing import keccak
    from keeper.contracts import abi_type, artifact
    from keeper.contracts.releases import runtime_layout

    contracts = {}
    for path in ARTIFACTS.glob("*.json"):
        compiled, names = artifact(path.stem), {}
        for entry in compiled.abi:
            if entry["type"] in ("function", "event"):
                types = ",".join(map(abi_type, entry["inputs"]))
                digest = keccak(f"{entry['name']}({types})".encode())
                key = digest if entry["type"] == "event" else digest[:4]
                names[key] = f"{compiled.name}.{entry['name']}"
        contracts[runtime_layout(compiled.bytecode)[0]] = names
    return contracts


def _name_in(code: bytes, key: bytes) -> str:
    """Return the name of a selector or topic; an empty string if the code is no contract's."""
    for runtime, names in _contracts().items():
        if key in names and code.startswith(runtime):
            return names[key]
    return ""


def _note_call(code: bytes, data: bytes) -> str:
    if name := _name_in(code, data[:4]):
        note(f"function {name}")
    return name


def _note_logs(logs: Iterable[Log], code_at: Callable[[bytes], bytes], call: str = "") -> None:
    for address, topics, data in logs:
        event = _name_in(code_at(address), topics[0]) if topics else ""
        if event == "Perps.Filled" and (why := data[-32:].rstrip(b"\0")):
            note(f"cancellation {why.decode()}")
        if event == "Perps.Ordered" and any(data[-64:-32]):
            event += " to close"
        if inner := _INNER_CALLS.get((call, event)):
            note(f"function {inner}")


def note_revm_call(evm: Any, to: bytes, data: bytes, logs: Iterable[Log]) -> None:
    """Note a successful transaction on revm."""

    def code_at(address: bytes) -> bytes:
        return bytes(evm.get_code("0x" + address.hex()) or b"")

    watch_product()
    _note_logs(logs, code_at, _note_call(code_at(to), data))


def note_computation(computation: Any) -> None:
    """Note a successful call on py-evm, and those within it."""
    watch_product()
    _note_call(bytes(computation.msg.code), bytes(computation.msg.data))
    for child in computation.children:
        if not child.is_error:
            note_computation(child)


class AnvilBlocks:
    """Notes the transactions of one anvil's blocks."""

    def __init__(self, call: Callable[..., Any]) -> None:
        self._call = call
        self._next = 0
        self._codes: dict[bytes, bytes] = {}

    def note_new(self) -> None:
        """Note the blocks that have been mined since the last call, and at least the newest."""
        watch_product()
        head = int(self._call("eth_blockNumber"), 16)
        for number in range(min(self._next, head), head + 1):
            self._note_block(hex(number))
        self._next = head + 1

    def _code_at(self, address: bytes) -> bytes:
        if not self._codes.get(address):
            self._codes[address] = _bytes(self._call("eth_getCode", "0x" + address.hex(), "latest"))
        return self._codes[address]

    def _note_block(self, number: str) -> None:
        failed = set[tuple[Any, ...]]()
        for trace in self._call("trace_block", number) or ():
            path, action = (trace["transactionHash"], *trace["traceAddress"]), trace["action"]
            if trace.get("error") or path[:-1] in failed:  # a caller precedes its calls
                failed.add(path)
            elif trace["type"] == "call":
                _note_call(self._code_at(_bytes(action["to"])), _bytes(action["input"][:10]))
        if any(len(path) > 1 for path in failed):  # a cancellation is an inner call that fails
            logs = (
                (_bytes(log["address"]), tuple(map(_bytes, log["topics"])), _bytes(log["data"]))
                for receipt in self._call("eth_getBlockReceipts", number) or ()
                for log in receipt["logs"]
            )
            _note_logs(logs, self._code_at)


def _bytes(text: str) -> bytes:
    return bytes.fromhex(text[2:])


def _watch(owner: Any, name: str, items_of: Callable[..., Iterable[str]]) -> None:
    """Note `items_of(result, *arguments)` at each call of a function, wherever it is imported."""
    original = getattr(owner, name)

    @wraps(original)
    def watched(*arguments: Any, **options: Any) -> Any:
        result = original(*arguments, **options)
        if isinstance(result, Iterator):
            result = list(result)
        for item in items_of(result, *arguments):
            note(item)
        return result

    modules = [module for key, module in sys.modules.items() if key.startswith("keeper.")]
    for holder in (owner, *modules):
        if vars(holder).get(name) is original:
            setattr(holder, name, watched)


@cache
def watch_product() -> None:
    """Note the rules' refusals and the bad conditions of this process from now on."""
    if not RECORD:
        return
    from keeper.common.condition import State
    from keeper.node.monitoring.conditions import Alert, Monitor
    from keeper.snapshot.clearing import credit, release
    from keeper.snapshot.queries import account_requests, outcomes

    def refusals(request: str, *reasons: object) -> list[str]:
        return [f"refusal {request} {reason}" for reason in reasons if reason]

    def is_shown(condition: Any) -> bool:
        """A phase is never bad. It has the unknown state, and a cause."""
        return condition.state is State.BAD or condition.kind == "phase"

    def bad_kinds(conditions: Iterable[Any], *_: object) -> list[str]:
        return [f"alert {one.kind}" for one in conditions if is_shown(one)]

    def reasons_of(request: str) -> Callable[..., list[str]]:
        return lambda rows, *_: refusals(request, *(row.reason for row in rows))

    _watch(credit, "_refusal", lambda reason, *_: refusals("credit", reason))
    _watch(credit, "credit_refusal", lambda reason, *_: refusals("credit", reason))
    _watch(release, "_refusal", lambda reason, *_: refusals("withdrawal", reason))
    _watch(account_requests, "withdrawal_requests", reasons_of("withdrawal"))
    _watch(account_requests, "pool_requests", reasons_of("pool"))
    _watch(outcomes.PoolOutcome, "__init__", lambda _, made, *__: refusals("pool", made.reason))
    _watch(Monitor, "_ask", bad_kinds)
    _watch(Alert, "__init__", lambda _, made, *__: [f"alert {made.kind}"])
