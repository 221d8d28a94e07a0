"""Activate the next committee on every chain after its timelock, with members taking turns.

    ChangeProposed at a final block ─▶ ready on every chain? ─▶ our turn? ─▶ Committee.activate
                                                                   ▲                     │
                                             next member ─ TURN_S ─┴──── not installed ◄─┘

The call is permissionless: the old committee's seal and the elapsed timelock authorize it. Members
start only when every chain is ready. The old key expires on a chain soon after the change, and the
new key works only once all chains have changed, so a halted chain could otherwise block the others.

A `Rotation` is the agreed state of the committee change; its `group_key` is the next threshold key,
or 0 until that is generated. A watcher indexes a chain's finalized contract events into a table.
"""

from collections.abc import Callable, Mapping

import structlog

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.watcher import Watcher
from keeper.common.aligned_sleep import aligned_sleep
from keeper.common.clock import CLOCK
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.round_robin import RoundRobin, turn_of
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.contracts.records.committee import PendingChange, installed, pending
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.derive import Snapshot
from keeper.snapshot.rotation import Rotation, rotation_of
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import ACTIVATION_PROFILE

log = structlog.get_logger(__name__)


def may_begin(
    network: NetworkSpec, newest_blocks: Mapping[ChainId, IndexedBlock | None], epoch: int
) -> bool:
    """Return whether a change is ready on every chain, or is already installed on one.

    Args:
        network: the contents of network.json.
        newest_blocks: the latest finalized block of each chain.
        epoch: the next epoch.
    """
    ready = []
    for spec in network.chains:
        if spec.ledger:  # a Bitcoin-family chain, which has no contracts
            continue
        newest = newest_blocks.get(spec.id)
        if newest is None:
            ready.append(False)
            continue
        if installed(spec, newest.table, epoch) is not None:
            return True
        change = pending(spec, newest.table, epoch)
        # `clock` selects the block's number or timestamp, whichever the contracts count time in.
        now = network.clock(newest.number, newest.timestamp)
        ready.append(change is not None and now >= change.ready_at)
    return all(ready)


class Activator:
    """Activates the next committee, as the member with index `me` in a committee of `size`."""

    def __init__(
        self,
        network: NetworkSpec,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
        me: int,
        size: int,
        clock: Callable[[], float] = CLOCK.now,
    ) -> None:
        self._network, self._watchers, self._executor = network, watchers, executor
        self._me, self._size, self._clock = me, size, clock
        self._rotation: Rotation | None = None
        self._turns = {spec.id: RoundRobin[int](size) for spec in network.chains}
        """The turns on each chain, keyed by the time at which its change is ready."""

    def on_final(self, snapshot: Snapshot) -> None:
        """Read the next committee from a finalized snapshot."""
        self._rotation = rotation_of(snapshot.state)

    async def run(self) -> None:
        """Activate ready changes until cancelled."""
        while True:
            rotation = self._rotation
            if rotation is not None and rotation.group_key and self._may_begin(rotation):
                for spec in [spec for spec in self._network.chains if not spec.ledger]:
                    await self._activate_if_due(spec, rotation)
            await aligned_sleep(1.0)

    def _may_begin(self, rotation: Rotation) -> bool:
        newest_blocks = {chain: watcher.index.newest for chain, watcher in self._watchers.items()}
        return may_begin(self._network, newest_blocks, rotation.epoch + 1)

    async def _activate_if_due(self, spec: ChainSpec, rotation: Rotation) -> None:
        newest, next_epoch = self._watchers[spec.id].index.newest, rotation.epoch + 1
        if newest is None or installed(spec, newest.table, next_epoch) is not None:
            return
        change = pending(spec, newest.table, next_epoch)
        chain_time = self._network.clock(newest.number, newest.timestamp)
        if change is None or chain_time < change.ready_at:
            return
        turns, ready, now = self._turns[spec.id], change.ready_at, self._clock()
        turns.set_ready((ready,), now)
        if now >= turns.due_at(ready, turn_of(self._me, self._size, spec.id)):
            turns.record_attempt(ready, now)
            await self._activate(spec, rotation, change)

    async def _activate(self, spec: ChainSpec, rotation: Rotation, change: PendingChange) -> None:
        contract = spec.contract("Committee")
        assert contract is not None, f"chain {spec.id} has no committee"
        members = ["0x" + member.address.hex() for member in rotation.selected]
        deadline = self._watchers[spec.id].time + ACTIVATION_PROFILE.lifetime_s
        salt = spec.id.to_bytes(8, "big") + deadline.to_bytes(8, "big")
        call = Call(spec.id, contract, encode_call("Committee", "activate", members))
        # `change.config` is the hash that identifies the next committee.
        idempotency_key = keccak(b"activate" + salt + change.config)
        request = ACTIVATION_PROFILE.request(
            idempotency_key, call, deadline, f"activate epoch {rotation.epoch + 1}"
        )
        try:
            outcome = await self._executor.submit(request)
        except RemoteFault as fault:
            log.warning("activation_failed", chain=spec.id, error=str(fault))
            return
        log.info("activated", chain=spec.id, epoch=rotation.epoch + 1, status=outcome.status.value)
