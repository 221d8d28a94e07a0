"""Give a table from peers to every index that is empty, far behind or wrong.

    committees by call ─▶ checkpoint ─▶ table ─▶ `Watcher.adopt`
                              └ no peer supplies one ─▶ the watcher reads logs, until a peer does

Each chain recovers on its own. A Bitcoin-family chain is always read from its daemons, because its
next records follow from the scan's ledger, which no root covers.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import trio
from eth_abi.exceptions import DecodingError

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Call, Chain
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import BACKGROUND, Backoff, Schedule, keep_running
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.committee import FIRST_EPOCH, Epoch, registered_committee
from keeper.network.epoch.ceremony import fetch_committee
from keeper.network.sync.table_client import connected_members, fetch_checkpoint, fetch_table
from keeper.settings.network import NetworkSpec
from p2p.identity import is_peer_id
from p2p.port import Network
from p2p.types import Committee, Member

POLL_S = 1.0
CONNECT_S = 4.0
"""How long an attempt waits for links. They connect in a second or two."""
PEERS_WAIT_S = 5.0
"""A watcher reads logs once attempts have failed for this long after the first."""
REPAIR_PAUSE_S = 15.0
"""The pause after a repair, because a faulty endpoint may spoil the index again at once."""
SEATS_MAX_AGE_S = 60.0
"""How long the committees that were read are used. A handover takes longer."""
_ATTEMPTS = Backoff(1, 30, share=1 / 8)


Seats = Mapping[Epoch, tuple[Member, ...]]
"""Each epoch's members with the peer ids that they have registered today."""


async def read_seats(
    network: NetworkSpec, chains: Mapping[ChainId, Chain], chain: ChainId
) -> Seats:
    """Return a chain's newest epoch, and the previous one during a handover.

    A keeper without an index uses them to admit its first peers, and to verify a checkpoint. An
    expired committee is left out, because its members may have withdrawn their bonds.

    Raises:
        RemoteFault: that chain or the hub cannot be read.
    """

    async def read(where: ChainId, contract: str, calls: Sequence[tuple[Any, ...]]) -> list[Any]:
        address, client = network.chain(where).contract(contract) or b"", chains[where]
        encoded = [Call(address, encode_call(contract, *call)) for call in calls]
        answers = await client.calls(encoded, (await client.head()).ref)
        try:
            return [
                decode_result(contract, call[0], answer.output if answer.ok else b"")[0]
                for call, answer in zip(calls, answers, strict=True)
            ]
        except DecodingError as error:
            detail = f"the contract {contract} gave no valid answer"
            raise RemoteFault(f"chain {where}", Reason.MALFORMED, detail) from error

    (current,) = await read(chain, "Committee", [("current",)])
    seats = {}
    for number in range(max(FIRST_EPOCH, current - 1), current + 1):
        calls = [(name, number) for name in ("is_active", "group_key", "config", "members")]
        is_active, group_key, config, members = await read(chain, "Committee", calls)
        if is_active:
            addresses = tuple(bytes.fromhex(member[2:]) for member in members)
            peers = await read(network.hub, "Bonds", [("peer", member) for member in addresses])
            epoch = Epoch(number, group_key, config, addresses)
            seats[epoch] = tuple(map(Member, addresses, peers, strict=False))
    return seats


class TableSync:
    """Recovers the indexes of one keeper.

    Args:
        network: the contents of `network.json`.
        watchers: one for each chain. Their first read of logs waits for this service.
        p2p: queries peers.
        full_history: take no table from peers, and repair an index from logs alone.
    """

    def __init__(
        self,
        network: NetworkSpec,
        watchers: Mapping[ChainId, Watcher],
        p2p: Network,
        *,
        full_history: bool = False,
    ) -> None:
        self._network, self._watchers, self._p2p = network, watchers, p2p
        self._full_history = full_history
        self._seats: dict[ChainId, Seats] = {}
        """The committees of the chains that are recovering."""
        self._seat_reads = {chain: Schedule() for chain in watchers}
        self._rereads = {chain: Schedule(BACKGROUND) for chain in watchers}
        self._first_turns = {chain: Counter[bytes]() for chain in watchers}
        for watcher in watchers.values():
            watcher.wait_for_table()

    @property
    def member_peers(self) -> frozenset[bytes]:
        """The members to admit while the indexes cannot name them."""
        committees = (members for seats in self._seats.values() for members in seats.values())
        peers = (member.peer_id for members in committees for member in members)
        return frozenset(filter(is_peer_id, peers))

    async def run(self) -> None:
        """Recover the indexes until cancelled."""
        async with trio.open_nursery() as nursery:
            for chain, watcher in self._watchers.items():
                attempts = Schedule(_ATTEMPTS)
                step = partial(self._step, watcher, attempts)
                nursery.start_soon(keep_running, f"table of chain {chain}", step, attempts)

    async def _step(self, watcher: Watcher, attempts: Schedule) -> float:
        if not watcher.needs_table:
            attempts.succeed()
        while not watcher.needs_table:
            if not any(other.needs_table for other in self._watchers.values()):
                self._seats.clear()
            await aligned_sleep(POLL_S)
        if attempts.failing_s >= PEERS_WAIT_S:
            await self._use_logs(watcher)
        if self._full_history or watcher.spec.ledger or not await self._adopt(watcher):
            await self._use_logs(watcher)
        return REPAIR_PAUSE_S

    async def _use_logs(self, watcher: Watcher) -> None:
        """Let a watcher read logs. An index that stays wrong is read again ever less often."""
        watcher.allow_history()
        rereads = self._rereads[watcher.spec.id]
        if rereads.idle_s > 2 * BACKGROUND.max_s:
            rereads.succeed()
        if watcher.needs_repair and rereads.is_due():
            rereads.fail("the index is wrong")
            await watcher.read_again()

    async def _adopt(self, watcher: Watcher) -> bool:
        """Adopt the table of the newest checkpoint. Return False if peers cannot have a better one.

        Raises:
            RemoteFault: the endpoints or the members did not supply what is needed.
        """
        chain = watcher.spec.id
        committees = await self._committees(chain)
        if not committees:
            return False
        await self._until_connected(committees[-1])
        committee, header = await fetch_checkpoint(self._p2p, committees)
        block = next((block for block in header.cut if block.chain == chain), None)
        if block is None or not watcher.would_adopt(block.head):
            return False
        table = await fetch_table(self._p2p, committee, block, self._first_turns[chain])
        await watcher.adopt(block.head, table)
        return True

    async def _until_connected(self, committee: Committee) -> None:
        """Give the links to enough members some time, because the keeper may have just started."""
        with trio.move_on_after(CONNECT_S):
            while True:
                if len(connected_members(self._p2p, committee)) > committee.faults:
                    return
                await trio.sleep(POLL_S / 4)

    async def _committees(self, chain: ChainId) -> list[Committee]:
        """Return the committees that a chain accepts, if they have any member to ask."""
        if chain not in self._seats or self._seat_reads[chain].is_due(SEATS_MAX_AGE_S):
            chains = {key: watcher.chain for key, watcher in self._watchers.items()}
            self._seats[chain] = await read_seats(self._network, chains, chain)
            self._seat_reads[chain].finish()
        peers = sorted(self.member_peers - {self._p2p.me})
        if not peers or not self._seats[chain]:
            return []
        committees = [
            registered_committee(self._network, epoch, members)
            or await fetch_committee(self._network, epoch, peers, self._p2p)
            for epoch, members in self._seats[chain].items()
        ]
        if not any(committees):
            raise RemoteFault("members", Reason.UNREACHABLE, "none has sent the committee's record")
        return [committee for committee in committees if committee is not None]
