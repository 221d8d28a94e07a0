"""An EVM with the gas prices of Osaka or Amsterdam: `@ethereumjs/vm`, pinned, in a node process.

Neither py-evm nor anvil implements Amsterdam. Tests therefore repeat each transaction of such a
chain here and require the same result and the same logs.
"""

import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from keeper.chain.gas_estimates import MEASURED, CallKind
from keeper.devnet.chains import Anvil
from tests.support.cached_packages import npm_folder

VERSION = "10.1.3"
PACKAGES = "binarytree", "block", "common", "evm", "mpt", "rlp", "statemanager", "tx", "util", "vm"
CALL_GAS = 2**24
"""The cap of EIP-7825. Gas above it would pay for storage from a separate reservoir (EIP-8037),
which would hide any fixed gas limit inside a contract."""
CREATE_GAS = 100_000_000
_ETHER_LOG = "0x" + "ff" * 19 + "fe"
"""Amsterdam logs every transfer of ether under this address (EIP-7708)."""

Log = tuple[bytes, tuple[bytes, ...], bytes]


@dataclass(frozen=True)
class Transaction:
    """A transaction and the block that it runs in. Addresses and data are hex strings.

    `code` overrides the code at `to`.
    """

    sender: str
    to: str | None
    data: str
    value: int
    nonce: int
    number: int
    time: int
    code: str = ""


@dataclass(frozen=True)
class Result:
    """The outcome of a transaction; `error` is empty if it succeeded."""

    error: str
    output: bytes
    gas: int
    execution: int
    logs: tuple[Log, ...]


class Machine:
    """One chain in the node process."""

    _ids = count()

    def __init__(self, process: subprocess.Popen[str], fork: str, chain: int = 1) -> None:
        self._process, self._fork = process, fork
        self._name = {"id": next(self._ids), "fork": fork, "chain": chain}

    def send(
        self, sender: bytes, to: bytes | None, data: bytes, value: int, at: tuple[int, int, int]
    ) -> Result:
        """Execute a transaction, given its (nonce, block number, time)."""
        target = None if to is None else "0x" + to.hex()
        return self.run(Transaction("0x" + sender.hex(), target, "0x" + data.hex(), value, *at))

    def run(self, tx: Transaction, gas: int | None = None, keep: bool = True) -> Result:
        """Execute a transaction; with `keep=False` its changes are discarded."""
        large = tx.to is None and self._fork == "amsterdam"
        request = asdict(tx) | self._name | {"from": tx.sender, "value": str(tx.value)}
        request |= {"gas": gas or (CREATE_GAS if large else CALL_GAS), "keep": keep}
        answer = self._ask(request)
        logs = tuple(_log(row) for row in answer["logs"] if row[0] != _ETHER_LOG)
        output = bytes.fromhex(answer["output"][2:])
        return Result(answer["error"], output, answer["gas"], answer["execution"], logs)

    def save(self) -> None:
        """Remember the current state."""
        self._ask(self._name | {"steps": ["checkpoint"]})

    def restore(self) -> None:
        """Return to the state that was saved last."""
        self._ask(self._name | {"steps": ["revert", "checkpoint"]})

    def _ask(self, request: Mapping[str, object]) -> Any:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def estimate(self, tx: Transaction) -> int:
        """Return the lowest gas limit with which a transaction succeeds, within 2 %."""
        result = self.run(tx, keep=False)
        assert not result.error, result.error
        low, high = result.gas - 1, 4 * result.gas
        assert not self.run(tx, high, keep=False).error
        while (high - low) * 50 > high:
            middle = (low + high) // 2
            low, high = (middle, high) if self.run(tx, middle, keep=False).error else (low, middle)
        return high


def _log(row: Sequence[str]) -> Log:
    at, *topics, data = (bytes.fromhex(text[2:]) for text in row)
    return at, tuple(topics), data


@contextmanager
def node_process() -> Iterator[subprocess.Popen[str]]:
    """Run the node process, which ends when its input is closed."""
    folder = npm_folder(
        f"ethereumjs-{VERSION}", *(f"@ethereumjs/{it}@{VERSION}" for it in PACKAGES)
    )
    script = Path(__file__).with_suffix(".mjs").read_text()
    command = ["node", "--input-type=module", "--eval", script]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=folder, text=True, **pipes) as process:
        yield process


def assert_figures(kind: CallKind, osaka: int, amsterdam: int) -> None:
    """Check the figures behind the keeper's estimate against a measurement, within 1 %."""
    assert (osaka, amsterdam) == pytest.approx(MEASURED[kind], rel=0.01), kind


async def regular_blocks(anvil: Anvil) -> None:
    """Give blocks a fixed interval, because the gas of a lending pool depends on its interest."""
    await anvil.rpc.call("anvil_setBlockTimestampInterval", [12])


async def under_both(anvil: Anvil, receipts: Mapping[str, Any]) -> dict[str, tuple[int, int]]:
    """Print and return the gas of named transactions under Osaka and under Amsterdam."""
    used, gas_by_name = await replay(anvil), {}
    for name, receipt in receipts.items():
        osaka, amsterdam = receipt["gasUsed"], used[receipt["transactionHash"].to_0x_hex()]
        print(f"{name}: {osaka:,} gas under Osaka, {amsterdam:,} under Amsterdam")
        gas_by_name[name] = osaka, amsterdam
    return gas_by_name


async def replay(anvil: Anvil) -> dict[str, int]:
    """Repeat a local chain's transactions under Amsterdam, and return transaction hash → gas."""
    with node_process() as process:
        return await replay_on(Machine(process, "amsterdam", anvil.chain), anvil)


async def replay_on(machine: Machine, anvil: Anvil) -> dict[str, int]:
    """Like `replay`, on a machine that the caller goes on using."""
    ask, used = anvil.rpc.call, {}
    for number in range(1, int(await ask("eth_blockNumber"), 16) + 1):
        block = await ask("eth_getBlockByNumber", [hex(number), True])
        for row in block["transactions"]:
            numbers = (int(row["value"], 16), int(row["nonce"], 16), number)
            time = int(block["timestamp"], 16)
            receipt = await ask("eth_getTransactionReceipt", [row["hash"]])
            creates = int(receipt["gasUsed"], 16) > 1_000_000  # such as a pool's factory
            tx = Transaction(row["from"], row["to"], row["input"], *numbers, time)
            result = machine.run(tx, CREATE_GAS if creates else None)
            logs = [_log([log["address"], *log["topics"], log["data"]]) for log in receipt["logs"]]
            context = f"block {number}, call {row['input'][:10]} to {row['to']}: {result.error}"
            assert (not result.error) == (receipt["status"] == "0x1"), context
            assert list(result.logs) == logs, context
            used[row["hash"]] = result.gas
    return used
