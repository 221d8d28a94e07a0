"""The chain of `contracts.py` on revm: a hundred times as fast, for campaigns of many calls.

    env = Swift(id=7, time=1_700_000_000)      env.send(to, data, sender) ─▶ (answer, logs)

Gas is not counted. A rollback or a deep copy repeats the earlier transactions on a new EVM, so it
loses any change that was made directly to `evm`.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass, field
from typing import Any, Self

import pytest
from eth_abi.abi import decode

from keeper.common.hashing import abi_encode, keccak
from keeper.contracts import abi_type
from tests.support.contracts import (
    ETHER,
    ContractEnv,
    Log,
    Receipt,
    Reverted,
    address_of,
    reason_of,
)
from tests.support.reach import recorder

revm = pytest.importorskip("pyrevm", reason="needs pyrevm, which scripts/setup --all builds")

GAS = 50_000_000


@dataclass
class Swift(ContractEnv):
    boa_env: Any = None
    id: int = 1
    number: int = 1_000
    time: int = 0
    evm: Any = field(init=False)
    _actors: dict[str, bytes] = field(default_factory=dict)
    _functions: dict[tuple[str, str, int], tuple[bytes, list[str], list[str]]] = field(
        default_factory=dict
    )
    _history: list[tuple[str, tuple[Any, ...]]] = field(default_factory=list, repr=False)
    """The methods of `evm` that made this state, with their arguments."""

    def __post_init__(self) -> None:
        self._replay()
        self.mine(0, 0)

    def __deepcopy__(self, _: object) -> Self:
        twin = copy(self)
        for name, value in vars(self).items():
            if isinstance(value, dict | list):  # their items never change
                setattr(twin, name, copy(value))
        twin._replay()
        return twin

    def _replay(self) -> None:
        self.evm = revm.EVM(revm.Env(revm.CfgEnv(self.id)), gas_limit=2**40, spec_id="PRAGUE")
        for method, args in self._history:
            self.evm.reset_transient_storage()
            with suppress(RuntimeError):  # a reverted transaction also uses a nonce
                getattr(self.evm, method)(*args)

    def _do(self, method: str, *args: object) -> Any:
        self._history.append((method, args))
        self.evm.reset_transient_storage()
        try:
            return getattr(self.evm, method)(*args)
        except RuntimeError as error:
            if "RejectCallerWithCode" in str(error):
                raise ValueError("only py-evm lets a contract send a transaction") from error
            _, _, raw = str(error).partition("output: 0x")
            raise Reverted(reason_of(bytes.fromhex(raw.rstrip(" }"))) or str(error)) from None

    @contextmanager
    def anchor(self) -> Iterator[None]:
        """Undo everything at the end: the chain, and the names of what was deployed meanwhile."""
        length = len(self._history)
        before = self.number, self.time, dict(self.at), dict(self.abis), dict(self._actors)
        try:
            yield
        finally:
            self.number, self.time, self.at, self.abis, self._actors = before
            del self._history[length:]
            self._functions.clear()
            self._replay()

    def fork_point(self) -> int:
        """Return the argument with which `revert_to` restores this state."""
        return len(self._history)

    def revert_to(self, point: int) -> None:
        """Replace the blocks since a fork point by empty ones, as a reorg does."""
        later = self._history[point:]
        self._history[point:] = [step for step in later if step[0] != "message_call"]
        self._replay()

    @property
    def block(self) -> int:
        """Number of the block the next call is in."""
        return self.number

    @property
    def now(self) -> int:
        """Timestamp of the block of the next call."""
        return self.time

    @property
    def chain(self) -> int:
        return self.id

    def mine(self, blocks: int = 1, seconds: int | None = None) -> None:
        """Advance by some blocks, of one second each unless `seconds` is given."""
        self.number += blocks
        self.time += blocks if seconds is None else seconds
        self._do("set_block_env", revm.BlockEnv(number=self.number, timestamp=self.time))

    def actor(self, name: str) -> bytes:
        """Return the address of a named actor, with a thousand coins on first use."""
        if name not in self._actors:
            self._actors[name] = address_of(self.key(name))
            self._do("set_balance", "0x" + self._actors[name].hex(), 1_000 * ETHER)
        return self._actors[name]

    def balance(self, address: bytes) -> int:
        """Return an address's coin, in wei."""
        return int(self.evm.get_balance("0x" + address.hex()))

    def nonce(self, address: bytes) -> int:
        """Return how many transactions an address has sent."""
        return int(self.evm.basic("0x" + address.hex()).nonce)

    def _deploy(self, alias: str, data: bytes, abi: tuple[Any, ...]) -> bytes:
        deployer = "0x" + self.actor("deployer").hex()
        self.at[alias] = bytes.fromhex(self._do("deploy", deployer, data, 0, GAS)[2:])
        self.abis[alias] = abi
        self._functions.clear()
        return self.at[alias]

    def send(
        self, to: bytes, data: bytes, sender: bytes, value: int = 0, gas: int | None = None
    ) -> tuple[bytes, tuple[Log, ...]]:
        """Send calldata; return the answer and the logs.

        Raises:
            Reverted: with the reason.
        """
        parties = "0x" + sender.hex(), "0x" + to.hex()
        output = self._do("message_call", *parties, data, value, gas or GAS)
        logs = []
        for log in self.evm.result.logs:
            topics, blob = log.data
            logs.append((bytes.fromhex(log.address[2:]), tuple(topics), blob))
        if recorder.RECORD:
            recorder.note_revm_call(self.evm, to, data, logs)
        return bytes(output), tuple(logs)

    def call(
        self,
        name: str,
        function: str,
        *args: object,
        sender: str | bytes = "anyone",
        value: int = 0,
        gas: int | None = None,
    ) -> Receipt:
        """Send a transaction; raises `Reverted` with the reason."""
        selector, types, outputs = self._function(name, function, len(args))
        caller = self.actor(sender) if isinstance(sender, str) else sender
        data = selector + abi_encode(types, args)
        output, logs = self.send(self.at[name], data, caller, value, gas)
        return Receipt(tuple(decode(outputs, output)) if outputs else (), logs, 0, 0)

    def _function(
        self, name: str, function: str, arguments: int
    ) -> tuple[bytes, Sequence[str], Sequence[str]]:
        cached = self._functions.get((name, function, arguments))
        if cached is None:
            entry = self.function_entry(name, function, arguments)
            types = [abi_type(i) for i in entry["inputs"]]
            selector = keccak(f"{function}({','.join(types)})".encode())[:4]
            cached = selector, types, [abi_type(o) for o in entry["outputs"]]
            self._functions[name, function, arguments] = cached
        return cached
