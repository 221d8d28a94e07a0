"""Send the vaults' permissionless maintenance calls, in turns and a few at a time.

    Queued(leaf), delay elapsed, decided by consensus ──────▶ Vault.finish
    Successor(vault, ready), `ready` has passed ─▶ balances ─▶ Vault.move
                                                     └ a payment is pending or requested: later

A balance worth less than a transfer is left to its owner or to `keeper network vault move`.
Otherwise an attacker could make committee members pay gas for a thousand accounts of one cent.

`finish` pays a withdrawal that waited in a vault's delay queue, and `move` transfers a balance to
the vault that replaces it.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

import structlog
import trio

from keeper.chain.index.table import Table
from keeper.chain.index.watcher import Watcher
from keeper.common.aligned_sleep import aligned_sleep
from keeper.common.clock import CLOCK
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.round_robin import RoundRobin, turn_of
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.contracts.records.vault import (
    balances,
    finishable_leaves,
    migrating_vaults,
    vaults,
    withdraw_requests,
)
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot import governance
from keeper.snapshot.clearing.veto import legitimate_leaves
from keeper.snapshot.derive import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import VAULT_UPKEEP_PROFILE

log = structlog.get_logger(__name__)

MAX_CONCURRENT = 16
"""One member's concurrent calls, limited so that its other transactions are not starved."""
POLL_S = 1.0
DELAY_TURNS = 7
"""Extra turns for a balance with a pending payment: half a minute, enough for a sealed decision to
arrive. Then the balance moves, and the payment is decided again.
"""
MAX_BACKOFF_DOUBLINGS = 6
"""A call that a circuit breaker or a token keeps rejecting is retried every 15 minutes."""


@dataclass(frozen=True, slots=True)
class UpkeepCall:
    """One maintenance call."""

    chain: ChainId
    vault: bytes
    function: str
    arguments: tuple[bytes, ...]


class VaultUpkeep:
    """Sends the maintenance calls as member `me` of `size`."""

    def __init__(
        self,
        network: NetworkSpec,
        parameters: Parameters,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
        me: int,
        size: int,
        clock: Callable[[], float] = CLOCK.now,
    ) -> None:
        self._network, self._parameters, self._executor = network, parameters, executor
        self._watchers, self._clock = watchers, clock
        self._me, self._size = me, size
        self._turns = RoundRobin[UpkeepCall](size, doublings=MAX_BACKOFF_DOUBLINGS)
        self._busy: set[UpkeepCall] = set()
        self._snapshot: Snapshot | None = None

    def on_final(self, snapshot: Snapshot) -> None:
        """Store the latest prices and outstanding decisions."""
        self._snapshot = snapshot

    async def run(self) -> None:
        """Send due calls until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self.poll(nursery)
                await aligned_sleep(POLL_S)

    def poll(self, nursery: trio.Nursery) -> None:
        """Start the calls for which it is this member's turn."""
        snapshot, now = self._snapshot, self._clock()
        if snapshot is None:
            return
        needed = dict(self._needed_calls(snapshot))
        self._turns.set_ready(needed, now)
        for job, delayed in needed.items():
            turn = turn_of(self._me, self._size, int.from_bytes(job.arguments[0][:4], "big"))
            due = self._turns.due_at(job, turn + (DELAY_TURNS if delayed else 0))
            if now >= due and job not in self._busy and len(self._busy) < MAX_CONCURRENT:
                self._turns.record_attempt(job, now)
                self._busy.add(job)
                nursery.start_soon(self._send, job)

    def _needed_calls(self, snapshot: Snapshot) -> Iterator[tuple[UpkeepCall, bool]]:
        """Yield the needed calls, each with whether it should be delayed."""
        # A queued withdrawal that consensus did not decide was signed with a stolen key.
        # `state.rules` is the data that each snapshot passes to the next, such as past decisions.
        legitimate = legitimate_leaves(snapshot.state.rules)
        for spec in self._network.chains:
            newest = self._watchers[spec.id].index.newest
            if newest is None or spec.ledger:  # a Bitcoin-family chain has no contracts
                continue
            records, now = newest.table, self._network.clock(newest.number, newest.timestamp)
            for vault in vaults(spec, records):
                for leaf in finishable_leaves(records, vault.vault, now):
                    if leaf in legitimate:
                        yield UpkeepCall(spec.id, vault.vault, "finish", (leaf,)), False
            for chain in migrating_vaults(spec, records, now):
                yield from self._balances_to_move(snapshot, chain, records)

    def _balances_to_move(
        self, snapshot: Snapshot, spec: ChainSpec, records: Table
    ) -> Iterator[tuple[UpkeepCall, bool]]:
        """Yield the balances to move out of a replaced vault."""
        paying = {  # the accounts with a pending withdrawal ("Release") or transfer
            decision.fields[0]
            for decision in snapshot.state.outstanding
            if decision.contract == spec.vault and decision.kind in ("Release", "Transfer")
        }
        requested = {
            (request.account, request.token) for request in withdraw_requests(spec, records)
        }
        for account, token, amount in balances(spec, records):
            if self._is_worth_moving(snapshot, spec, token, amount):
                delayed = account in paying or (account, token) in requested
                yield UpkeepCall(spec.id, spec.vault, "move", (account, token)), delayed

    def _is_worth_moving(
        self, snapshot: Snapshot, spec: ChainSpec, token: bytes, amount: int
    ) -> bool:
        """Return whether a balance is worth a transfer."""
        asset = next((listed for listed in spec.tokens if listed.address == token), None)
        price = None if asset is None else snapshot.state.prices.get(asset.asset)
        if asset is None or price is None:
            return False
        value: int = amount * price.price_e8 // 10 ** (asset.decimals + 2)  # 10**-8 USD to µUSD
        governed = snapshot.state.rules.get(governance.STATE_KEY, b"")
        return value >= governance.in_force(self._parameters, governed).clearing.transfer_minimum

    async def _send(self, job: UpkeepCall) -> None:
        deadline = self._watchers[job.chain].time + VAULT_UPKEEP_PROFILE.lifetime_s
        data = encode_call("Vault", job.function, *job.arguments)
        salt = job.chain.to_bytes(8, "big") + job.vault + deadline.to_bytes(8, "big")
        description = f"{job.function} 0x{job.arguments[0].hex()[:16]} in the vault"
        request = VAULT_UPKEEP_PROFILE.request(
            keccak(salt + data), Call(job.chain, job.vault, data), deadline, description
        )
        try:
            outcome = await self._executor.submit(request, wait_for_finality=False)
            log.debug(
                "vault_tended", what=description, chain=job.chain, status=outcome.status.value
            )
        except RemoteFault as fault:
            log.warning("vault_not_tended", what=description, chain=job.chain, error=str(fault))
        finally:
            self._busy.discard(job)
