"""Check at runtime that the latest snapshot conserves every token.

latest finalized snapshot ─▶ clearing sums ─┐
balanceOf(vault) at the cut's blocks ───────┴─▶ faults ─▶ gauges, log lines, an alert

A surplus is not a fault, because any account can send tokens to a vault.

The clearing sums compare the accounts' balances with those that the vaults, the contracts that hold
the collateral, have on each chain.
"""

from collections.abc import Mapping
from typing import Protocol

import structlog
import trio

from keeper.chain.index.table import Table
from keeper.chain.port import BlockRef
from keeper.common.abi import balance_of
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.records.vault import vaults
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.conservation import LegSums, clearing_sums, violations
from keeper.snapshot.derive import Snapshot

log = structlog.get_logger(__name__)

VaultTotals = dict[tuple[ChainId, bytes], int]
"""(chain, token) → the token contract's total balance of the chain's vaults."""


class CallableChain(Protocol):
    """A chain that answers calls at a block."""

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        """Return the result of a contract call, or raise `RemoteFault`."""
        ...


class ConservationMonitor:
    """Checks the clearing sums of snapshots."""

    def __init__(
        self, network: NetworkSpec, chains: Mapping[ChainId, CallableChain], metrics: Metrics
    ) -> None:
        self._network, self._chains, self._legs = network, chains, LegSums()
        self._read: dict[tuple[ChainId, bytes], tuple[BlockRef, int]] = {}
        """The last balance read of each token, with its block. A cut may stay for many minutes."""
        self._faults = metrics.gauge(
            "keeper_clearing_faults", "Failed accounting checks in the newest checked view."
        )
        self._view = metrics.gauge(
            "keeper_clearing_checked_view", "Newest view with checked accounting."
        )
        self._unread = metrics.counter(
            "keeper_clearing_unread_total", "Vault balances that could not be read.", ("chain",)
        )

    async def check(self, snapshot: Snapshot, tables: Mapping[ChainId, Table]) -> tuple[str, ...]:
        """Check one snapshot and return one sentence per violated sum.

        Args:
            snapshot: a finalized snapshot.
            tables: the records of each chain at its cut.
        """
        inputs = self._network, tables, snapshot.state.rules, self._legs
        sums = await trio.to_thread.run_sync(clearing_sums, *inputs)
        # `held` is the amount that the vaults must hold by the records. `min` ignores a surplus.
        token_balances = {
            chain_token: min(amount, sums.held.get(chain_token, 0))
            for chain_token, amount in (await self._vault_balances(snapshot, tables)).items()
        }
        faults = violations(self._network, sums, token_balances)
        for text in faults:
            log.error("not_conserved", view=snapshot.header.view, what=text)
        self._faults.set(len(faults))
        self._view.set(snapshot.header.view)
        return faults

    async def _vault_balances(
        self, snapshot: Snapshot, tables: Mapping[ChainId, Table]
    ) -> VaultTotals:
        """Return the vaults' balances at the cut. An unreadable token is counted and skipped."""
        totals: VaultTotals = {}
        for chain, ref in snapshot.cut.items():
            spec = self._network.chain(chain)
            owners = [vault.vault for vault in vaults(spec, tables[chain])]
            block = BlockRef(chain, BlockNumber(ref.number), ref.hash)
            for token in spec.tokens if owners else ():
                cached = self._read.get((chain, token.address))
                if cached is not None and cached[0] == block:
                    totals[chain, token.address] = cached[1]
                    continue
                calls = [(token.address, balance_of(vault), block) for vault in owners]
                try:
                    answers = [await self._chains[chain].call(*call) for call in calls]
                except RemoteFault:
                    self._unread.labels(str(chain)).inc()
                    continue
                total = sum(int.from_bytes(answer[:32], "big") for answer in answers)
                totals[chain, token.address], self._read[chain, token.address] = (
                    total,
                    (block, total),
                )
        return totals
