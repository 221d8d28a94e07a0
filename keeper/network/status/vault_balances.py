"""Check that a chain's vaults hold the tokens that their events account for.

    balances at the head ─▶ the members agree on that block ─▶ compare with its table

An ordinary node has no state as old as a rollup's final block, so the balances are read in advance.
A surplus is not a fault, because any account can send tokens to a vault.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass

import trio

from keeper.chain.index.accounts import AccountIndex
from keeper.chain.index.table import Table
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.abi import balance_of
from keeper.common.observed import Observed
from keeper.common.timing.clock import CLOCK, NEVER, Clock
from keeper.common.units import symbol_text
from keeper.contracts.records import vault
from keeper.settings.network import ChainSpec

READ_S = 120.0
"""The interval between readings while earlier ones wait for finality."""
MAX_AGE_S = 3_600.0
"""A comparison counts for this long. No chain takes an hour to finality."""
MAX_WAITING = 60
"""Readings of two hours. The oldest ones are kept, because they become final first."""


@dataclass(frozen=True, slots=True)
class _VaultReading:
    """The total that some vaults hold of each token. `problem` names the tokens without one."""

    block: BlockRef
    vaults: tuple[bytes, ...]
    totals: Mapping[bytes, int]
    problem: str


class VaultCheck:
    """The check of one chain.

    Attributes:
        shortfalls: token → a sentence, if the vaults held too little of it when last compared.
    """

    def __init__(self, spec: ChainSpec, chain: Chain, clock: Clock = CLOCK) -> None:
        self._spec = spec
        self._chain = chain
        self._clock = clock
        self._vaults: tuple[bytes, ...] = ()
        self._newest = Observed(self._read, clock=clock)
        self._waiting = deque[_VaultReading]()
        self._started_at = clock.now()
        self._compared_at = NEVER
        self.shortfalls: dict[bytes, str] = {}

    @property
    def read_problem(self) -> str:
        """Why the last reading failed or lacks a token, or an empty string."""
        reading = self._newest.value
        return self._newest.schedule.failure or (reading.problem if reading else "")

    @property
    def problem(self) -> str:
        """Why the check does not run, or an empty string."""
        age_s = self._clock.age_s(max(self._started_at, self._compared_at))
        if self.read_problem or age_s < MAX_AGE_S:
            return self.read_problem
        return f"no reading could be compared with an agreed block for {age_s / 60:.0f} minutes"

    @property
    def is_read(self) -> bool:
        """Whether there is a reading, which may still wait for finality."""
        return self._newest.value is not None

    @property
    def is_checked(self) -> bool:
        """Whether every token was compared recently, and can still be read."""
        return self._compared_at != NEVER and not self.problem

    async def check(self, index: AccountIndex, agreed_block: int, agreed_table: Table) -> None:
        """Compare the readings up to the newest agreed block, and take another if it is due."""
        await self._compare_agreed(index, agreed_block)
        self._vaults = self._vaults_in(agreed_table)
        await self._newest.refresh(READ_S if self._waiting and not self.read_problem else 0)

    def _vaults_in(self, table: Table) -> tuple[bytes, ...]:
        return tuple(spec.vault for spec in vault.vaults(self._spec, table))

    async def _read(self) -> _VaultReading:
        head = (await self._chain.head()).ref
        tokens = self._spec.tokens
        calls = [Call(token.address, balance_of(at)) for token in tokens for at in self._vaults]
        answers = iter(await self._chain.calls(calls, head))
        totals = {}
        problems = []
        for token in tokens:
            balances = [next(answers) for _ in self._vaults]
            if failed := [one for one in balances if not one.ok or len(one.output) < 32]:
                cause = failed[0].cause or "the result is empty"
                problems.append(f"balanceOf fails for {symbol_text(token.asset)}: {cause}")
            else:
                totals[token.address] = sum(int.from_bytes(one.output[:32]) for one in balances)
        reading = _VaultReading(
            block=head, vaults=self._vaults, totals=totals, problem="; ".join(problems)
        )
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append(reading)
        return reading

    async def _compare_agreed(self, index: AccountIndex, agreed_block: int) -> None:
        """Compare the agreed readings. One of an orphaned block or of other vaults is dropped."""
        for reading in [one for one in self._waiting if one.block.number <= agreed_block]:
            block = index.block(reading.block.number)
            if block is not None and index.hash_at(block.number) is None:
                continue  # the watcher now fetches the header that it had skipped
            self._waiting.remove(reading)
            if block is None or block.hash != reading.block.hash:
                continue
            if self._vaults_in(block.table) == reading.vaults:
                owed = await trio.to_thread.run_sync(vault.totals, self._spec, block.table)
                self._compare(reading, owed)

    def _compare(self, reading: _VaultReading, owed: Mapping[bytes, int]) -> None:
        for token, held in reading.totals.items():
            if held < owed.get(token, 0):
                self.shortfalls[token] = (
                    f"chain {self._spec.id}: the vault holds {held} of 0x{token.hex()},"
                    f" accounts {owed[token]}"
                )
            else:
                self.shortfalls.pop(token, None)
        if not reading.problem:
            self._compared_at = self._clock.now()
