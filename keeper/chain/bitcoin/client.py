"""A ledger of coins behind the port of every other chain: final blocks and the vault's records.

    Daemons ─ proven headers ─▶ Follower ─▶ Advance, Retract, Finalized (`finality_depth` on top)
    Scan ◀─ whole final blocks, what the hub said until then ─▶ logs of a vault that is no contract

There are no contracts to call. `call` answers one question, what the vault holds of its coin, so
that the sums over all ledgers can be checked; `submit` brings a transaction to every daemon.
"""

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import NoReturn

import trio

from keeper.chain.bitcoin.blocks import CoinBlock
from keeper.chain.bitcoin.daemons import STRIDE, Daemons, trusted_headers
from keeper.chain.bitcoin.header_store import HeaderStore
from keeper.chain.bitcoin.headers import BitcoinHeader as CoinHeader
from keeper.chain.bitcoin.hub_events import HubEvents
from keeper.chain.bitcoin.ledger import CoinLedger, Record
from keeper.chain.bitcoin.networks import NETWORKS, CoinNetwork, sha256d
from keeper.chain.bitcoin.scan import Scan
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.finality import DepthFinality
from keeper.chain.follower import ChainFollower
from keeper.chain.index.table import IndexedLog, Table, first_table
from keeper.chain.port import (
    AccountProof,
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
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.common.units import BlockNumber, Timestamp, Wei
from keeper.settings.network import ChainSpec

BALANCE_OF = keccak(b"balanceOf(address)")[:4]
POLL_S = 1.0
"""Between two looks at a daemon of our own: it costs it nothing."""
RETRY_S = 2.0


def network_of(spec: ChainSpec) -> CoinNetwork:
    """Return the rules of a ledger.

    Raises:
        ConfigError: this release does not know it.
    """
    if spec.ledger not in NETWORKS:
        raise ConfigError(
            f"chain {spec.id} is the ledger {spec.ledger!r}, which this release does not know",
            where="the network descriptor",
            remedy=f"known are {', '.join(sorted(NETWORKS))}; install a newer release",
        )
    return NETWORKS[spec.ledger]


def new_ledger(spec: ChainSpec) -> CoinLedger:
    """Return a ledger's vault before its first block.

    Raises:
        ConfigError: it is described wrongly, or this release does not know it.
    """
    vault = spec.contract("Vault")
    if vault is None or len(spec.tokens) != 1:
        raise ConfigError(
            f"the coins' ledger {spec.id} needs one vault and one token",
            where="the network descriptor",
        )
    return CoinLedger(network_of(spec), vault, spec.tokens[0].address, spec.finality_depth)


def table_at(store: Store, spec: ChainSpec, height: int) -> Table:
    """Return the vault's records after a block that a node has read, from its database."""
    scan, table = Scan(store, spec.id, partial(new_ledger, spec)), first_table(folds=spec.folds)
    vault = spec.contract("Vault") or b""
    for _, records in scan.records(spec.start_block, height):
        table = table.apply([IndexedLog(vault, topics, data) for _, topics, data in records])
    return table


class CoinChain:
    """One ledger of the Bitcoin family, seen by one keeper.

    Args:
        spec: its part of the descriptor, with one vault and one token.
        urls: the daemons.
        store: the node's database.
        hub, hub_spec: where owners and committees speak.
        clock: unix seconds.
    """

    def __init__(
        self,
        spec: ChainSpec,
        urls: Sequence[str],
        store: Store,
        hub: Chain,
        hub_spec: ChainSpec,
        clock: Callable[[], float] = time.time,
    ) -> None:
        fresh = new_ledger(spec)
        self.id, self.spec, self.network = spec.id, spec, fresh.network
        self.vault, self.token = fresh.vault, fresh.token
        self._urls, self._clock = urls, clock
        self.daemons: Daemons | None = None
        depth = spec.finality_depth
        self.scan = Scan(store, spec.id, partial(new_ledger, spec))
        self._headers = HeaderStore(store, spec.id)
        resume = self.scan.hub
        first = hub_spec.start_block if resume is None else resume
        self._words = HubEvents(hub, hub_spec, self.token, first)
        self._reading = trio.Lock()
        self._scanning_to: int | None = None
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
        """Return how many calls a day the busiest daemon gets."""
        health = () if self.daemons is None else self.daemons.endpoints.health
        return max((endpoint.rpc.calls_a_day for endpoint in health), default=0)

    @property
    def progress(self) -> str:
        """Describe a catch-up that is under way, or return an empty string."""
        if self.daemons is not None and (top := self.daemons.catching_up_to) is not None:
            return f"catching up: validated header {self.daemons.branch.height:,} of {top:,}"
        if self._scanning_to is not None:
            return f"catching up: scanned block {self.scan.height:,} of {self._scanning_to:,}"
        return ""

    async def run(self, emit: Emit) -> None:
        """Follow the ledger until cancelled; return only after a DeepReorg beyond the window."""
        await self._open()
        await self._follower.run(emit)

    async def _open(self) -> Daemons:
        """Return the proven headers, begun at the pinned block or where the last life ended."""
        while self.daemons is None:
            try:
                start, pin = self.spec.start_block, self.spec.pin
                first, headers = await trusted_headers(self.network, self._urls, start, pin)
            except RemoteFault:
                await trio.sleep(RETRY_S)
                continue
            except ValueError as error:
                raise ConfigError(str(error), where="the network descriptor") from error
            headers += self.scan.headers(first + len(headers))
            headers += self._headers.after(first + len(headers) - 1, headers[-1])
            self._use(first, headers)
        return self.daemons

    def _use(self, first: int, headers: Sequence[CoinHeader]) -> None:
        if self.daemons is None:  # another task may have opened them during the request
            self.daemons = Daemons(
                self.network, self._urls, (first, headers), self._clock, self._headers.replace_from
            )

    async def aclose(self) -> None:
        """Close the links to the daemons."""
        if self.daemons is not None:
            await self.daemons.endpoints.aclose()

    def poke(self) -> None:
        """Look for a new head now."""
        self._follower.poke()

    # headers ---------------------------------------------------------------------------------

    def _shown(self, height: int, header: CoinHeader) -> Header:
        ref = BlockRef(self.id, BlockNumber(height), header.id[::-1])
        return Header(
            ref, header.parent[::-1], Timestamp(header.time), header.root, bytes(32), Wei(0), 0, 0
        )

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        """Return the newest block of the branch with the most work, or the final one below it."""
        daemons = await self._open()
        await daemons.sync()
        height = daemons.branch.height
        if level is not Level.UNSAFE:
            height = max(self.spec.start_block, height - self.spec.finality_depth)
        return self._shown(height, daemons.branch.at(height))

    async def block(self, block_hash: bytes) -> Header | None:
        """Return the header with this hash, if it is on the present branch."""
        daemons = await self._open()
        height = daemons.height_of(block_hash[::-1])
        if height is not None:
            return self._shown(height, daemons.branch.at(height))
        height = self.scan.find(block_hash[::-1])
        return None if height is None else self._shown(height, self.scan.header(height))

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        """Return the headers at these heights of the present branch."""
        branch = (await self._open()).branch
        found = []
        for height in numbers:
            if height > branch.height:
                raise RemoteFault(f"chain {self.id}", Reason.MISSING_BLOCK, f"block {height}")
            old = height < branch.first
            header = self.scan.header(height) if old else branch.at(height)
            found.append(self._shown(height, header))
        return found

    async def ancestors(self, last: BlockRef, first: int) -> tuple[Header, ...]:
        """Return the headers from a height up to a block."""
        found = await self.by_number(range(first, last.number + 1))
        if found[-1].ref != last:
            raise RemoteFault(f"chain {self.id}", Reason.MISSING_BLOCK, str(last))
        return tuple(found)

    # the vault's records ---------------------------------------------------------------------

    async def _read_to(self, last: BlockRef) -> None:
        """Scan the blocks up to a final one; one after the other, for each builds on the last."""
        daemons = await self._open()
        async with self._reading:
            if self.scan.height >= last.number:
                return
            self._check_branch(daemons)
            start = max(self.spec.start_block, self.scan.height + 1)
            for height in range(start, last.number + 1):
                self._scanning_to = last.number if last.number - height > STRIDE else None
                block = await daemons.block(height)
                asked = await self._words.until(block.header.time)
                rate = _rate(self.network, height, block)
                self.scan.take(height, block, rate, asked, self._words.resume)
            daemons.forget(last.number)
            self._headers.prune(last.number)

    def _check_branch(self, daemons: Daemons) -> None:
        """Forget what was read of blocks that are no longer on the present branch."""
        height = self.scan.height
        while height >= max(self.spec.start_block, daemons.branch.first):
            if self.scan.header(height).id == daemons.branch.at(height).id:
                break
            height -= 1
        if height < self.scan.height:
            self.scan.drop(height + 1)
            hub = self.scan.hub
            words = self._words
            first = words.spec.start_block if hub is None else hub
            self._words = HubEvents(words.hub, words.spec, words.token, first)

    async def stretch(
        self, addresses: Sequence[bytes], headers: Sequence[Header]
    ) -> tuple[ChainLog, ...]:
        """Return the vault's records of final blocks, each the parent of the next."""
        await self._read_to(headers[-1].ref)
        refs = {int(header.ref.number): header.ref for header in headers}
        found: list[ChainLog] = []
        for height, records in self.scan.records(min(refs), max(refs)):
            found += self._logs(refs[height], records)
        return tuple(found)

    def _logs(self, ref: BlockRef, records: Sequence[Record]) -> list[ChainLog]:
        return [
            ChainLog(ref, at, transaction, self.vault, topics, data)
            for at, (transaction, topics, data) in enumerate(records)
        ]

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[int, tuple[ChainLog, ...]]:
        """Return the vault's records from a height up to a final block."""
        first = max(first, self.spec.start_block)
        logs = await self.stretch(addresses, await self.ancestors(last, first))
        return last.number, tuple(log for log in logs if not topics or log.topics[0] in topics)

    async def logs(
        self, addresses: Sequence[bytes], at: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[ChainLog, ...]:
        """Return the vault's records of one final block."""
        return (await self.span(addresses, at.number, at, topics))[1]

    async def history(
        self,
        addresses: Sequence[bytes],
        first: BlockNumber,
        last: BlockRef,
        topics: Sequence[bytes] = (),
    ) -> tuple[ChainLog, ...]:
        """Return the vault's records of final blocks."""
        return (await self.span(addresses, first, last, topics))[1]

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        """Return how many coins the vault holds at a final block: the one question there is."""
        total = self.scan.total(at.number)
        if to != self.token or data[:4] != BALANCE_OF or data[-20:] != self.vault or total is None:
            self._refuse("no contract answers here")
        return total.to_bytes(32, "big")

    # transactions ----------------------------------------------------------------------------

    async def submit(self, raw: bytes) -> bytes:
        """Give a signed transaction to every daemon and return the hash of its bytes."""
        await (await self._open()).send(raw)
        return sha256d(raw)

    async def is_waiting(self, txid: bytes) -> bool:
        """Return whether a daemon holds a transaction that is not mined yet."""
        return await (await self._open()).is_waiting(txid)

    async def is_spent(self, coin: Outpoint) -> bool:
        """Return whether a block has spent a coin."""
        return await (await self._open()).is_spent(coin)

    # what a ledger of coins does not have ----------------------------------------------------

    def _refuse(self, why: str) -> NoReturn:
        raise RemoteFault(f"chain {self.id}", Reason.REVERTED, f"a ledger of coins: {why}")

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> tuple[Simulation, ...]:
        """Answer that there are no contracts."""
        return tuple(Simulation(False, b"", reason="no contract") for _ in calls)

    async def simulate(self, call: Call, at: BlockRef | None = None) -> Simulation:
        """Answer that there are no contracts."""
        return Simulation(False, b"", reason="no contract")

    async def proof(self, address: bytes, slots: Sequence[int], at: Header) -> AccountProof:
        """Refuse: blocks are proven whole, and there is no state."""
        self._refuse("it proves blocks, not accounts")

    async def fees(self) -> Fees:
        """Refuse: fees here are none per gas."""
        self._refuse("it has no gas")

    async def nonce(self, account: bytes, at: BlockRef | None = None) -> int:
        """Refuse: there are no accounts with nonces."""
        self._refuse("it has no nonces")

    async def balances(self, accounts: Sequence[bytes]) -> tuple[Wei, ...]:
        """Refuse: there are no accounts with balances."""
        self._refuse("it has no accounts")

    async def known(self, transactions: Sequence[bytes]) -> tuple[bool, ...]:
        """Refuse: the vault's records say what became of a payment."""
        self._refuse("its records say what was paid")

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Refuse: there are no receipts."""
        self._refuse("it has no receipts")

    async def receipt(self, transaction: bytes) -> Receipt | None:
        """Refuse: there are no receipts."""
        self._refuse("it has no receipts")

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Refuse: its inputs are signed by scripts."""
        self._refuse("its inputs have scripts")


def _rate(network: CoinNetwork, height: int, block: CoinBlock) -> int:
    """Return what a block paid on average, in units per 1,000 virtual bytes."""
    earned = sum(output.value for output in block.transactions[0][1].outputs)
    return 1000 * max(0, earned - network.subsidy(height)) // block.vsize
