"""What anybody may do for the accounts of a vault, and members do: in turns, a few at a time.

    Queued(leaf), its delay is over, the agreed state made it ─▶ Vault.finish
    Successor(heir, ready), `ready` has passed ─▶ balances ────▶ Vault.move
                                                    └ a payment is on its way, or asked for: later

A balance that is worth less than a transfer stays for its owner, or for whoever runs `keeper vault
move`: else anybody could have members pay for a thousand accounts of a cent.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

import structlog
import trio

from keeper.chain.index.table import Table
from keeper.chain.index.watcher import Watcher
from keeper.common.aligned_sleep import rest
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.round_robin import RoundRobin, turn_of
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.contracts.records.vault import (
    balances,
    handing_over,
    ripe_leaves,
    vaults,
    withdraw_requests,
)
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.veto import made_here
from keeper.snapshot.derive import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import TEND

log = structlog.get_logger(__name__)

AT_ONCE = 16
"""Calls of one member under way at one time: other errands of its account go on."""
LOOK_S = 1.0
LATER = 7
"""Turns that a balance waits longer while somebody is to be paid from it: half a minute, in which a
sealed decision arrives. Then it moves, and what was on its way is decided anew."""
DOUBLINGS = 6
"""What is refused again and again, by a breaker or a token, is tried every quarter of an hour."""


@dataclass(frozen=True, slots=True)
class UpkeepCall:
    """One call for somebody else's sake."""

    chain: ChainId
    vault: bytes
    function: str
    arguments: tuple[bytes, ...]


class VaultUpkeep:
    """Does these jobs as member `me` of `size`."""

    def __init__(
        self,
        network: NetworkSpec,
        parameters: Parameters,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
        me: int,
        size: int,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._network, self._parameters, self._executor = network, parameters, executor
        self._watchers, self._clock = watchers, clock
        self._me, self._size = me, size
        self._turns = RoundRobin[UpkeepCall](size, doublings=DOUBLINGS)
        self._busy: set[UpkeepCall] = set()
        self._snapshot: Snapshot | None = None

    def on_final(self, snapshot: Snapshot) -> None:
        """Take note of prices, and of what is on its way."""
        self._snapshot = snapshot

    async def run(self) -> None:
        """Do what is due until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self.look(nursery)
                await rest(LOOK_S)

    def look(self, nursery: trio.Nursery) -> None:
        """Begin with the jobs whose turn it is."""
        snapshot, now = self._snapshot, self._clock()
        if snapshot is None:
            return
        found = dict(self._found(snapshot))
        self._turns.keep(found, now)
        for job, later in found.items():
            turn = turn_of(self._me, self._size, int.from_bytes(job.arguments[0][:4], "big"))
            due = self._turns.at(job, turn + (LATER if later else 0))
            if now >= due and job not in self._busy and len(self._busy) < AT_ONCE:
                self._turns.tried(job, now)
                self._busy.add(job)
                nursery.start_soon(self._do, job)

    def _found(self, snapshot: Snapshot) -> Iterator[tuple[UpkeepCall, bool]]:
        """Yield the jobs there are, and whether each had better wait."""
        ours = made_here(snapshot.book.rules)
        for spec in self._network.chains:
            newest = self._watchers[spec.id].index.newest
            if newest is None or spec.ledger:
                continue
            records, now = newest.table, self._network.clock(newest.number, newest.timestamp)
            for vault in vaults(spec, records):
                for leaf in ripe_leaves(records, vault.vault, now):
                    if leaf in ours:
                        yield UpkeepCall(spec.id, vault.vault, "finish", (leaf,)), False
            for chain in handing_over(spec, records, now):
                yield from self._left(snapshot, chain, records)

    def _left(
        self, snapshot: Snapshot, spec: ChainSpec, records: Table
    ) -> Iterator[tuple[UpkeepCall, bool]]:
        """Yield what is to be moved out of a vault."""
        paying = {
            decision.fields[0]
            for decision in snapshot.book.outstanding
            if decision.contract == spec.vault and decision.kind in ("Release", "Transfer")
        }
        asked = {(request.account, request.token) for request in withdraw_requests(spec, records)}
        for account, token, amount in balances(spec, records):
            if self._worth(snapshot, spec, token, amount):
                later = account in paying or (account, token) in asked
                yield UpkeepCall(spec.id, spec.vault, "move", (account, token)), later

    def _worth(self, snapshot: Snapshot, spec: ChainSpec, token: bytes, amount: int) -> bool:
        """Return whether a balance is worth a transfer."""
        asset = next((one for one in spec.tokens if one.address == token), None)
        price = None if asset is None else snapshot.book.prices.get(asset.asset)
        if asset is None or price is None:
            return False
        worth: int = amount * price.price_e8 // 10 ** (asset.decimals + 2)
        return worth >= self._parameters.clearing.transfer_minimum

    async def _do(self, job: UpkeepCall) -> None:
        deadline = self._watchers[job.chain].time + TEND.life_s
        data = encode_call("Vault", job.function, *job.arguments)
        place = job.chain.to_bytes(8, "big") + job.vault + deadline.to_bytes(8, "big")
        what = f"{job.function} 0x{job.arguments[0].hex()[:16]} in the vault"
        intent = TEND.intent(keccak(place + data), Call(job.chain, job.vault, data), deadline, what)
        try:
            outcome = await self._executor.submit(intent, settled=False)
            log.debug("vault_tended", what=what, chain=job.chain, status=outcome.status.value)
        except RemoteFault as fault:
            log.warning("vault_not_tended", what=what, chain=job.chain, error=str(fault))
        finally:
            self._busy.discard(job)
