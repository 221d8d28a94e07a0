"""Record the states that a checker enters, as a side effect of its run.

    scripts/bench CHECKER ──▶ FOLDER/CHECKER.COMMIT, one line for each item

`scripts/bench` names that file in `FLOWKEEPER_REACH_RECORD`. Without it, nothing is recorded, so
tests do not count. Each process appends an item at its first sight, also a forked copy.

Anvil and py-evm show every call of a transaction. revm shows only the outermost call and the logs,
so the events are recorded too. A call counts only if it has lasting effect, and only in today's
code of a contract.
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

_seen = set[str]()


def note(item: str) -> None:
    """Append an item to the record, unless this process has done so."""
    if item not in _seen:
        _seen.add(item)
        with Path(RECORD).open("a") as file:
            file.write(item + "\n")


@cache
def _contracts() -> dict[bytes, dict[bytes, str]]:
    """Return, by runtime code, the items of a contract's selectors and its events' topics."""
    # A benchmark installs its clock before it imports the product.
    from keeper.common.hashing import keccak  # noqa: PLC0415
    from keeper.contracts import abi_type, artifact  # noqa: PLC0415
    from keeper.contracts.releases import runtime_layout  # noqa: PLC0415

    contracts = {}
    for path in ARTIFACTS.glob("*.json"):
        compiled, items = artifact(path.stem), {}
        for entry in compiled.abi:
            if entry["type"] in ("function", "event"):
                types = ",".join(map(abi_type, entry["inputs"]))
                digest = keccak(f"{entry['name']}({types})".encode())
                key = digest if entry["type"] == "event" else digest[:4]
                items[key] = f"{entry['type']} {compiled.name}.{entry['name']}"
        contracts[runtime_layout(compiled.bytecode)[0]] = items
    return contracts


def _note_in(code: bytes, key: bytes) -> str:
    """Note and return the function or event of deployed code, if that code is a contract's."""
    for runtime, items in _contracts().items():
        if key in items and code.startswith(runtime):
            note(items[key])
            return items[key]
    return ""


def _note_logs(logs: Iterable[Log], code_at: Callable[[bytes], bytes]) -> None:
    for address, topics, data in logs:
        is_fill = topics and _note_in(code_at(address), topics[0]) == "event Perps.Filled"
        if is_fill and (why := data[-32:].rstrip(b"\0")):
            note(f"cancellation {why.decode()}")


def note_revm_call(evm: Any, to: bytes, data: bytes, logs: Iterable[Log]) -> None:
    """Note a successful transaction on revm."""

    def code_at(address: bytes) -> bytes:
        return bytes(evm.get_code("0x" + address.hex()) or b"")

    _watch_product()
    _note_in(code_at(to), data[:4])
    _note_logs(logs, code_at)


def note_computation(computation: Any) -> None:
    """Note a successful call on py-evm, and those within it."""
    _watch_product()
    _note_in(bytes(computation.msg.code), bytes(computation.msg.data[:4]))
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
        _watch_product()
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
                _note_in(self._code_at(_bytes(action["to"])), _bytes(action["input"][:10]))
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
def _watch_product() -> None:
    """Note the rules' refusals and the bad conditions of this process from now on."""
    from keeper.common.condition import State  # noqa: PLC0415
    from keeper.node.monitoring.conditions import Alert, Monitor  # noqa: PLC0415
    from keeper.snapshot import account_requests, outcomes  # noqa: PLC0415
    from keeper.snapshot.clearing import credit, release  # noqa: PLC0415

    def refusals(request: str, *reasons: object) -> list[str]:
        return [f"refusal {request} {reason}" for reason in reasons if reason]

    def bad_kinds(conditions: Iterable[Any], *_: object) -> list[str]:
        return [f"alert {one.kind}" for one in conditions if one.state is State.BAD]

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
