"""Read a scenario's results from the chains and the keepers' stores.

Keepers' own reports are not trusted. Accounts are rebuilt from the chains' logs, gas comes from
receipts, and times come from block headers and each store's archive.

An account table holds a chain's latest contract event per key. A store is a keeper's database, and
its archive lists the final views.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.chain.http import HttpRpc
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog, Table, initial_table
from keeper.common.errors import RemoteFault
from keeper.common.formulas.quantile import P50, P99, quantile
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, ceil_div
from keeper.contracts import topic
from keeper.devnet.batch_sender import head_number
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.network.deploy.contract_calls import view
from keeper.settings.network import ChainSpec
from keeper.snapshot.archive import Archive, ArchivedView
from keeper.snapshot.state import SnapshotState

EXECUTED_TOPIC = topic("Awards", "Executed")
LEAF_USED_TOPIC = topic("Vault", "LeafUsed")  # a vault executed a sealed decision
HEADER_BLOCKS, LOG_BLOCKS, RECEIPT_BLOCKS = 500, 16, 16
"""Blocks per request. Fewer are read after an answer that is too large, as a crowd's logs can be.
Anvil builds that answer whole, so the first request is small too."""


@dataclass(frozen=True, slots=True)
class ChainLog:
    """An event with its block and transaction."""

    address: bytes
    topics: tuple[bytes, ...]
    data: bytes
    block: int
    transaction: str


@dataclass(slots=True)
class ChainFacts:
    """Everything read from one chain.

    Args:
        spec: its part of `network.json`.
        logs: events of the network's contracts in order.
        times: block number → unix seconds, for blocks with events.
        gas: transaction hash → gas used, for transactions with events.
        calls: (contract, succeeded) → transactions sent to it.
        reverted: (transaction, block, call data) of the reverted calls to `Awards`, the contract
            that executes liquidations.
        table: the account table at the end.
        vault_balances: token → the vault's balance according to the token contract.
        head: the last block that was read.
    """

    spec: ChainSpec
    logs: list[ChainLog] = field(default_factory=list)
    times: dict[int, int] = field(default_factory=dict)
    gas: dict[str, int] = field(default_factory=dict)
    calls: Counter[tuple[bytes, bool]] = field(default_factory=Counter)
    reverted: list[tuple[str, int, bytes]] = field(default_factory=list)
    table: Table = EMPTY_TABLE
    vault_balances: dict[bytes, int] = field(default_factory=dict)
    head: int = 0

    def events(self, contract: str, first_topic: bytes) -> list[ChainLog]:
        """Return the events of one contract with one first topic."""
        address = self.spec.contract(contract)
        return [log for log in self.logs if log.address == address and log.topics[0] == first_topic]


def _raw(text: str) -> bytes:
    return bytes.fromhex(text[2:])


async def _in_parts(read: Callable[[range], Awaitable[None]], blocks: range, size: int) -> None:
    """Read blocks in order, `size` at a time, and fewer once an answer has been too large."""
    while blocks:
        try:
            await read(blocks[:size])
            blocks = blocks[size:]
        except RemoteFault as fault:
            if fault.reason is not Reason.MALFORMED or size == 1:
                raise
            size = ceil_div(min(size, len(blocks)), 8)


async def read_events(rpc: HttpRpc, spec: ChainSpec, head: int | None = None) -> ChainFacts:
    """Read only a chain's logs and its account table, up to a block or else its head."""
    head = await head_number(rpc) if head is None else head
    facts = ChainFacts(spec, head=head)
    addresses = ["0x" + address.hex() for _, address in spec.contracts]

    async def read(blocks: range) -> None:
        span = {"fromBlock": hex(blocks[0]), "toBlock": hex(blocks[-1])}
        facts.logs += [
            ChainLog(
                _raw(row["address"]),
                tuple(map(_raw, row["topics"])),
                _raw(row["data"]),
                int(row["blockNumber"], 16),
                row["transactionHash"],
            )
            for row in await rpc.call("eth_getLogs", [{"address": addresses, **span}])
        ]

    await _in_parts(read, range(spec.start_block, head + 1), LOG_BLOCKS)
    # With `folds`, a table compacts its finished entries into one hash.
    before = initial_table(folds=spec.folds)
    logs = (IndexedLog(log.address, log.topics, log.data) for log in facts.logs)
    facts.table = await trio.to_thread.run_sync(before.apply, logs)  # this process may mine blocks
    return facts


async def read_balances(rpc: HttpRpc, spec: ChainSpec) -> ChainFacts:
    """Read a chain's logs, its account table and its vault's tokens, all as of its head."""
    head = await head_number(rpc)
    balances = {}
    vault = spec.contract("Vault")
    for token in spec.tokens:
        if vault is not None:
            held = await view(rpc, "DevToken", token.address, "balanceOf", vault, block=head)
            balances[token.address] = held
    facts = await read_events(rpc, spec, head)
    facts.vault_balances = balances
    return facts


async def read_chain(rpc: HttpRpc, spec: ChainSpec) -> ChainFacts:
    """Read a chain from its contracts' first block to its head. Every fact is as of that head."""
    facts = await read_balances(rpc, spec)
    await _read_blocks(rpc, facts)
    blocks = range(spec.start_block, facts.head + 1)
    await _in_parts(partial(_read_receipts, rpc, facts), blocks, RECEIPT_BLOCKS)
    return facts


async def _read_blocks(rpc: HttpRpc, facts: ChainFacts) -> None:
    numbers = sorted({log.block for log in facts.logs})

    async def read(part: range) -> None:
        requests = [("eth_getBlockByNumber", [hex(numbers[at]), False]) for at in part]
        for at, block in zip(part, await rpc.batch(requests), strict=True):
            facts.times[numbers[at]] = int(block["timestamp"], 16)

    await _in_parts(read, range(len(numbers)), HEADER_BLOCKS)


async def _read_receipts(rpc: HttpRpc, facts: ChainFacts, blocks: range) -> None:
    """Read the receipts of every block, so that reverted transactions are counted too."""
    answers = await rpc.batch([("eth_getBlockReceipts", [hex(number)]) for number in blocks])
    for receipts in answers:
        for receipt in receipts or ():
            facts.gas[receipt["transactionHash"]] = int(receipt["gasUsed"], 16)
            if receipt["to"] is not None:
                facts.calls[_raw(receipt["to"]), int(receipt["status"], 16) == 1] += 1
                to_awards = _raw(receipt["to"]) == facts.spec.contract("Awards")
                if to_awards and not int(receipt["status"], 16):
                    sent = await rpc.call("eth_getTransactionByHash", [receipt["transactionHash"]])
                    block = int(receipt["blockNumber"], 16)
                    facts.reverted.append((sent["hash"], block, _raw(sent["input"])))


async def read_chains(cluster: Cluster) -> dict[ChainId, ChainFacts]:
    """Read every chain of a cluster."""
    return {
        chain: await read_chain(anvil.rpc, cluster.spec.chain(chain))
        for chain, anvil in cluster.chains.items()
    }


@dataclass(frozen=True, slots=True)
class StoreFacts:
    """The contents of one keeper's store: its final views in order, and its newest agreed state."""

    views: tuple[ArchivedView, ...]
    state: SnapshotState | None


async def read_store(keeper: KeeperProcess) -> StoreFacts:
    """Read a keeper's database while it runs or after it ended."""
    return await trio.to_thread.run_sync(_read_store, keeper)


def _read_store(keeper: KeeperProcess) -> StoreFacts:
    with closing(Store(keeper.home / "keeper.db", read_only=True)) as store:
        archive = Archive(store)
        newest = archive.newest_state()
        return StoreFacts(tuple(archive.since(0)), None if newest is None else newest[1])


def logged_failures(folder: Path) -> list[str]:
    """Return the failed components and conservation faults in the logs of a devnet's keepers.

    A conservation fault means that the recorded balances do not add up, or exceed a vault's tokens.
    A keeper survives both, so a scenario's own assertions may not notice them.
    """
    failures: dict[tuple[Path, str], str] = {}
    for path in sorted(folder.rglob("keeper.log")):
        keeper = path.parent.relative_to(folder)
        with path.open(errors="replace") as lines:
            for line in lines:
                try:
                    entry = json.loads(line)
                    event = entry["event"]
                except ValueError, TypeError, KeyError:
                    continue  # a command's output, or the last line of a killed keeper
                if event == "component_failed":
                    name = entry["component"]
                    failures[keeper, name] = f"{keeper}: the component {name} failed"
                elif event == "not_conserved":
                    text = f"{keeper}: value is not conserved in view {entry['view']}"
                    failures.setdefault((keeper, event), f"{text}: {entry['what']}")
    return list(failures.values())


def verdict(checks: Mapping[str, object]) -> dict[str, Any]:
    """Return a report's `ok` and `failed`, given whether each assertion holds."""
    failed = [assertion for assertion, holds in checks.items() if not holds]
    return {"ok": not failed, "failed": failed}


def percentiles(values: list[float]) -> dict[str, float]:
    """Return p50 and p99."""
    return {"p50": round(quantile(values, P50), 3), "p99": round(quantile(values, P99), 3)}


def executions(facts: ChainFacts) -> dict[bytes, list[ChainLog]]:
    """Return task → its Executed events."""
    by_task: dict[bytes, list[ChainLog]] = defaultdict(list)
    for log in facts.events("Awards", EXECUTED_TOPIC):
        by_task[log.topics[1]].append(log)
    return by_task


def mean_gas(facts: ChainFacts, logs: list[ChainLog], *, per_event: bool = False) -> int:
    """Return the gas that made these events, per transaction or per event; 0 for none."""
    hashes = {log.transaction for log in logs}
    used: list[Any] = [facts.gas[hash_] for hash_ in hashes if hash_ in facts.gas]
    return sum(used) // len(logs if per_event else used) if used else 0
