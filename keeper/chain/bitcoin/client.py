"""Adapt a Bitcoin-family chain to the common `Chain` interface: final blocks and vault records.

    Daemons ─ valid headers ─▶ ChainFollower ─▶ new, reorged and final blocks (`finality_depth`)
    Scan ◀─ full final blocks and the hub's events up to then ─▶ the logs of an emulated vault

Daemons are full nodes. There are no contracts. The vault's records are the event logs that the scan
derives in place of a `Vault` contract. `call` supports only `balanceOf(vault)`, so that totals can
be checked across all chains. `submit` broadcasts a transaction to every daemon. `spec.ledger` names
the chain, such as "litecoin", and `spec.pin` is the trusted id of its start block. `[::-1]`
converts a block id between hashing order and the order that explorers show.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from typing import NoReturn

import structlog
import trio

from keeper.chain.bitcoin.blocks import BitcoinBlock
from keeper.chain.bitcoin.daemons import Daemons, trusted_headers
from keeper.chain.bitcoin.header_store import HeaderStore
from keeper.chain.bitcoin.headers import BitcoinHeader, Branch, first_needed
from keeper.chain.bitcoin.hub_events import HubEvents
from keeper.chain.bitcoin.ledger import BitcoinLedger, Record
from keeper.chain.bitcoin.networks import NETWORKS, BitcoinNetwork, sha256d
from keeper.chain.bitcoin.scan import CACHED_BLOCKS, Scan
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.finality import DepthFinality
from keeper.chain.follower import ChainFollower
from keeper.chain.index.table import IndexedLog, Table, initial_table
from keeper.chain.port import (
    AccountProof,
    BlockNotDue,
    BlockRef,
    Call,
    Chain,
    Emit,
    Fees,
    Header,
    Level,
    Receipt,
    Simulation,
)
from keeper.chain.port import Log as ChainLog
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.formatting import utc_time
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.schedule import URGENT, Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import BlockNumber, Timestamp, Wei
from keeper.settings.network import ChainSpec

log = structlog.get_logger(__name__)

BALANCE_OF = keccak(b"balanceOf(address)")[:4]
POLL_S = 1.0
"""The polling interval. Polling a self-hosted daemon is free."""
BLOCKS_AT_ONCE = 4
"""Blocks requested concurrently. Each may have megabytes, and occupies a thread of the daemon."""


def network_of(spec: ChainSpec) -> BitcoinNetwork:
    """Return the consensus rules of a chain.

    Raises:
        ConfigError: this release does not know it.
    """
    if spec.ledger not in NETWORKS:
        raise ConfigError(
            f"chain {spec.id} is the ledger {spec.ledger!r}, which this release does not know",
            where="the network descriptor",
            remedy=f"install a newer release, or use one of {', '.join(sorted(NETWORKS))}",
        )
    return NETWORKS[spec.ledger]


def new_ledger(spec: ChainSpec) -> BitcoinLedger:
    """Return the vault's state before the chain's first block.

    Raises:
        ConfigError: the descriptor is invalid, or this release does not know the chain.
    """
    vault = spec.contract("Vault")
    if vault is None or len(spec.tokens) != 1:
        raise ConfigError(
            f"the Bitcoin-family chain {spec.id} needs one vault and one token",
            where="the network descriptor",
        )
    return BitcoinLedger(network_of(spec), vault, spec.tokens[0].address, spec.finality_depth)


def table_at(store: Store, spec: ChainSpec, height: int) -> Table:
    """Return the vault's latest record per key at a scanned block, from the node's database."""
    # With `folds`, the table prunes finished records into one hash.
    scan, table = Scan(store, spec.id, partial(new_ledger, spec)), initial_table(folds=spec.folds)
    vault = spec.contract("Vault") or b""
    for _, records in scan.records(spec.start_block, height):
        table = table.apply([IndexedLog(vault, topics, data) for _, topics, data in records])
    return table


class BitcoinChain:
    """One keeper's client of a Bitcoin-family chain.

    Args:
        spec: the chain's entry in the descriptor (`network.json`), with one vault and one token.
        urls: the daemons.
        store: the node's database.
        hub, hub_spec: the chain on which owners post requests and committees install keys.
        clock: returns unix seconds.
    """

    def __init__(
        self,
        spec: ChainSpec,
        urls: Sequence[str],
        store: Store,
        hub: Chain,
        hub_spec: ChainSpec,
        clock: Callable[[], float] = CLOCK.unix,
    ) -> None:
        ledger = new_ledger(spec)
        self.id, self.spec, self.network = spec.id, spec, ledger.network
        self.vault, self.token = ledger.vault, ledger.token
        self._urls, self._clock = urls, clock
        self.daemons: Daemons | None = None
        self._opening = Schedule(URGENT)
        depth = spec.finality_depth
        self.scan = Scan(store, spec.id, partial(new_ledger, spec))
        self._headers = HeaderStore(store, spec.id)
        resume = self.scan.hub_resume_block
        first = hub_spec.start_block if resume is None else resume
        self._hub_events = HubEvents(hub, hub_spec, self.token, first)
        self._scanning = trio.Lock()
        self._scan_was_behind = self._waits_for_hub = False
        stall_s = 20.0 * self.network.spacing_s
        self._follower = ChainFollower(
            spec.id,
            self,
            DepthFinality(depth),
            window=max(256, 4 * depth),
            poll_s=POLL_S,
            stall_s=stall_s,
        )

    @property
    def calls_a_day(self) -> int:
        """Return the number of calls per day to the busiest daemon."""
        health = () if self.daemons is None else self.daemons.endpoints.health
        return max((endpoint.rpc.calls_a_day for endpoint in health), default=0)

    @property
    def progress(self) -> str:
        """Describe a catch-up or the error that keeps it from starting; empty otherwise."""
        if self.daemons is None:
            return self._opening.failure
        if not self.is_catching_up:
            return self.daemons.configuration_error
        if (top := self.daemons.catching_up_to) is not None:
            return f"catching up: validated header {self.daemons.branch.height:,} of {top:,}"
        scanned = max(self.scan.height, self.spec.start_block)
        final = self.daemons.branch.height - self.spec.finality_depth
        return f"catching up: scanned block {scanned:,} of {final:,}"

    @property
    def is_catching_up(self) -> bool:
        """Whether `progress` reports the validation of past headers or the scan of past blocks."""
        if self.daemons is None or self.daemons.configuration_error:
            return False
        is_scanning = self._is_scan_behind(self.daemons.branch) and not self._waits_for_hub
        return self.daemons.catching_up_to is not None or is_scanning

    async def run(self, emit: Emit) -> None:
        """Follow the chain until cancelled, or until a reorg is deeper than the tracked headers."""
        await self._open()
        await self._follower.run(emit)

    async def _open(self) -> Daemons:
        """Return the daemon client, starting at the pinned block or resuming from the database."""
        while self.daemons is None:
            start, pin = self.spec.start_block, self.spec.pin
            try:
                first, headers = await trusted_headers(self.network, self._urls, start, pin)
            except RemoteFault as fault:
                error_text = f"no daemon returns the pinned block {start:,}: {fault}"
                if error_text != self._opening.failure:
                    log.warning("bitcoin_pin_unavailable", chain=self.id, error=error_text)
                self._opening.fail(error_text)
                await trio.sleep(self._opening.retry_s)
                continue
            except ValueError as error:
                raise ConfigError(str(error), where="the network descriptor") from error
            if (needed := first_needed(self.scan.height)) > first:
                first, headers = needed, []
            headers += self.scan.headers(first + len(headers))
            headers += self._headers.after(first + len(headers) - 1, headers[-1])
            self._create_daemons(first, headers)
        return self.daemons

    def _create_daemons(self, first: int, headers: Sequence[BitcoinHeader]) -> None:
        if self.daemons is None:  # another task may have opened them during the request
            self.daemons = Daemons(
                self.network, self._urls, (first, headers), self._clock, self._headers.replace_from
            )

    async def aclose(self) -> None:
        """Close the connections to the daemons."""
        if self.daemons is not None:
            await self.daemons.endpoints.aclose()

    def poke(self) -> None:
        """Poll for a new head immediately."""
        self._follower.poke()

    # headers ---------------------------------------------------------------------------------

    def _as_header(self, height: int, header: BitcoinHeader) -> Header:
        ref = BlockRef(self.id, BlockNumber(height), header.id[::-1])
        return Header(
            ref,
            header.parent[::-1],
            Timestamp(header.time),
            state_root=header.root,
            receipts_root=bytes(32),
            base_fee=Wei(0),
            gas_limit=0,
            gas_used=0,
        )

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        """Return the newest block of the branch with the most work, or the final one below it."""
        daemons = await self._open()
        await daemons.sync()
        height = daemons.branch.height
        if level is not Level.UNSAFE:  # UNSAFE is the latest block
            height = max(self.spec.start_block, height - self.spec.finality_depth)
        return self._as_header(height, daemons.branch.at(height))

    async def block(self, block_hash: bytes) -> Header | None:
        """Return the header with this hash, if it is on the present branch."""
        daemons = await self._open()
        height = daemons.height_of(block_hash[::-1])
        if height is not None:
            return self._as_header(height, daemons.branch.at(height))
        height = self.scan.find(block_hash[::-1])
        return None if height is None else self._as_header(height, self.scan.header(height))

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        """Return the headers at these heights of the present branch."""
        branch = (await self._open()).branch
        headers = []
        for height in numbers:
            if height > branch.height:
                raise RemoteFault(f"chain {self.id}", Reason.MISSING_BLOCK, f"block {height}")
            old = height < branch.first
            header = self.scan.header(height) if old else branch.at(height)
            headers.append(self._as_header(height, header))
        return headers

    async def ancestors(self, last: BlockRef, first: int) -> tuple[Header, ...]:
        """Return the headers from a height up to a block."""
        headers = await self.by_number(range(first, last.number + 1))
        if headers[-1].ref != last:
            raise RemoteFault(f"chain {self.id}", Reason.MISSING_BLOCK, str(last))
        return tuple(headers)

    # the vault's records ---------------------------------------------------------------------

    async def _scan_to(self, last: int) -> None:
        """Scan the blocks up to a final height, in order, because each builds on the previous.

        Raises:
            BlockNotDue: the hub has no final block yet that is later than one of the blocks.
        """
        daemons = await self._open()
        async with self._scanning:
            if self.scan.height >= last:
                return
            self._check_branch(daemons)
            hub_final = await self._hub_events.hub.head(Level.FINAL)
            while (first := max(self.spec.start_block, self.scan.height + 1)) <= last:
                heights = range(first, min(last + 1, first + BLOCKS_AT_ONCE))
                due = [
                    *takewhile(lambda at: daemons.branch.at(at).time < hub_final.timestamp, heights)
                ]
                self._waits_for_hub = not due
                if not due:
                    raise self._not_due(daemons.branch, first, hub_final)
                for height, block in enumerate(await daemons.blocks(due), first):
                    hub_events = await self._hub_events.until(block.header.time, hub_final)
                    fee_rate = _average_fee_rate(self.network, height, block)
                    self.scan.apply_block(
                        height, block, fee_rate, hub_events, self._hub_events.resume
                    )
                self._scan_was_behind = self._is_scan_behind(daemons.branch)
                for endpoint in daemons.endpoints.health if self._scan_was_behind else ():
                    endpoint.rpc.restart_average()  # a catch-up is not part of the daily load
            daemons.prune(last)
            self._headers.prune(last)

    def _is_scan_behind(self, branch: Branch) -> bool:
        """Return whether the scan is far below the final block, or was and has not reached it."""
        scanned = max(self.scan.height, self.spec.start_block - 1)
        unscanned = branch.height - self.spec.finality_depth - scanned
        return unscanned > (0 if self._scan_was_behind else CACHED_BLOCKS)

    def _not_due(self, branch: Branch, height: int, hub_final: Header) -> BlockNotDue:
        """Describe the wait for a block whose hub events cannot all be known yet."""
        block = self._as_header(height, branch.at(height))
        final = max(height, branch.height - self.spec.finality_depth)
        hub_lag_s = int(self._clock()) - hub_final.timestamp
        detail = (
            f"block {height:,} has the timestamp {utc_time(block.timestamp)}, so every keeper"
            f" waits for a later final block on the hub, until about"
            f" {utc_time(block.timestamp + 1 + hub_lag_s)}"
        )
        latest = max(branch.at(at).time for at in range(height, final + 1))
        if latest > block.timestamp:
            detail += (
                f"; blocks up to {final:,} wait until about {utc_time(latest + 1 + hub_lag_s)}"
            )
        has_parent = height > self.spec.start_block
        parent = BlockRef(self.id, BlockNumber(height - 1), block.parent) if has_parent else None
        return BlockNotDue(block.ref, parent, detail)

    def _check_branch(self, daemons: Daemons) -> None:
        """Drop scanned blocks that are no longer on the current branch."""
        height = self.scan.height
        while height >= max(self.spec.start_block, daemons.branch.first):
            if self.scan.header(height).id == daemons.branch.at(height).id:
                break
            height -= 1
        if height < self.scan.height:
            self.scan.rewind(height + 1)
            hub = self.scan.hub_resume_block
            events = self._hub_events
            first = events.spec.start_block if hub is None else hub
            self._hub_events = HubEvents(events.hub, events.spec, events.token, first)

    async def stretch(
        self, addresses: Sequence[bytes], headers: Sequence[Header]
    ) -> tuple[ChainLog, ...]:
        """Return the vault's records of final blocks, each the parent of the next."""
        await self._scan_to(headers[-1].ref.number)
        refs = {int(header.ref.number): header.ref for header in headers}
        logs: list[ChainLog] = []
        for height, records in self.scan.records(min(refs), max(refs)):
            logs += self._logs(refs[height], records)
        return tuple(logs)

    def _logs(self, ref: BlockRef, records: Sequence[Record]) -> list[ChainLog]:
        return [
            ChainLog(ref, at, transaction, self.vault, topics, data)
            for at, (transaction, topics, data) in enumerate(records)
        ]

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[int, tuple[ChainLog, ...]]:
        """Return the vault's records from a height toward a final block, and the height reached.

        One call scans few new blocks, so that the caller records its progress in between.
        """
        first = max(first, self.spec.start_block)
        until = min(last.number, max(self.scan.height, first + CACHED_BLOCKS - 1))
        await self.ancestors(last, last.number)  # raises if the block has left the branch
        await self._scan_to(until)
        (header,) = await self.by_number([until])
        end = last if until == last.number else header.ref
        return until, await self.history(addresses, BlockNumber(first), end, topics)

    async def logs(
        self, addresses: Sequence[bytes], at: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[ChainLog, ...]:
        """Return the vault's records of one final block."""
        return await self.history(addresses, at.number, at, topics)

    async def history(
        self,
        addresses: Sequence[bytes],
        first: BlockNumber,
        last: BlockRef,
        topics: Sequence[bytes] = (),
    ) -> tuple[ChainLog, ...]:
        """Return the vault's records of final blocks."""
        headers = await self.ancestors(last, max(first, self.spec.start_block))
        logs = await self.stretch(addresses, headers)
        return tuple(row for row in logs if not topics or row.topics[0] in topics)

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        """Return the vault's balance at a final block. No other call is supported."""
        total = self.scan.total(at.number)
        if to != self.token or data[:4] != BALANCE_OF or data[-20:] != self.vault or total is None:
            self._unsupported("it has no contracts")
        return total.to_bytes(32, "big")

    # transactions ----------------------------------------------------------------------------

    async def submit(self, raw: bytes) -> bytes:
        """Broadcast a signed transaction to every daemon and return the hash of its bytes."""
        await (await self._open()).send(raw)
        return sha256d(raw)

    async def is_in_mempool(self, txid: bytes) -> bool:
        """Return whether a transaction is in a daemon's mempool."""
        return await (await self._open()).is_in_mempool(txid)

    async def is_spent(self, coin: Outpoint) -> bool:
        """Return whether a mined transaction has spent an output."""
        return await (await self._open()).is_spent(coin, self.scan.height)

    # unsupported EVM operations ---

    def _unsupported(self, reason: str) -> NoReturn:
        raise RemoteFault(
            f"chain {self.id}", Reason.REVERTED, f"unsupported on a UTXO chain: {reason}"
        )

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> tuple[Simulation, ...]:
        """Return a failure for each call, because there are no contracts."""
        return tuple(Simulation(False, b"", reason="no contract") for _ in calls)

    async def simulate(self, call: Call, at: BlockRef | None = None) -> Simulation:
        """Return a failure, because there are no contracts."""
        return Simulation(False, b"", reason="no contract")

    async def proof(self, address: bytes, slots: Sequence[int], at: Header) -> AccountProof:
        """Raise: blocks are verified in full, and there is no state trie."""
        self._unsupported("it proves blocks, not accounts")

    async def fees(self) -> Fees:
        """Raise: there is no gas."""
        self._unsupported("it has no gas")

    async def nonce(self, account: bytes, at: BlockRef | None = None) -> int:
        """Raise: there are no account nonces."""
        self._unsupported("it has no nonces")

    async def balances(
        self, accounts: Sequence[bytes], at: BlockRef | None = None
    ) -> tuple[Wei, ...]:
        """Raise: there are no account balances."""
        self._unsupported("it has no accounts")

    async def known(self, transactions: Sequence[bytes]) -> tuple[bool, ...]:
        """Raise: the outcome of a payment is in the vault's records."""
        self._unsupported("payments appear in the vault's records")

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Raise: there are no receipts."""
        self._unsupported("it has no receipts")

    async def receipt(self, transaction: bytes) -> Receipt | None:
        """Raise: there are no receipts."""
        self._unsupported("it has no receipts")

    async def receipt_logs(self, at: BlockRef) -> tuple[ChainLog, ...]:
        """Raise: there are no receipts."""
        self._unsupported("it has no receipts")

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Raise: inputs are authorized by scripts and have no signer address."""
        self._unsupported("its inputs have scripts")


def _average_fee_rate(network: BitcoinNetwork, height: int, block: BitcoinBlock) -> int:
    """Return a block's average fee rate, in base units per 1,000 virtual bytes."""
    earned = sum(output.value for output in block.transactions[0][1].outputs)
    return 1000 * max(0, earned - network.subsidy(height)) // block.vsize
