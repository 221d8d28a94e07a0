"""Report members that signed a final block which its chain does not contain.

The evidence goes to `Committee.accuse_head` on that chain, and the penalty rule decides the amount.
The hub is no exception: `Bonds.slash_head` of older contracts slashes at once, even when the chain
itself broke finality. One report per member and epoch is enough.

Such a block is a false head. Heads come from observations, the members' signed reports of what they
see on the chains.
"""

from collections.abc import Mapping, Sequence

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.false_heads import FalseHead, find_false_heads
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SLASHING_PROFILE
from p2p.types import SignedObservation

log = structlog.get_logger(__name__)

MAX_QUEUED_REPORTS = 64
"""Queued reports: one per member, of at most 31."""


class FalseHeadReporter:
    """Compares the heads that members signed with this node's chains, as member `me`."""

    def __init__(
        self,
        network: NetworkSpec,
        executor: Executor,
        watchers: Mapping[ChainId, Watcher],
        me: int,
    ) -> None:
        self._network, self._executor, self._watchers, self._me = network, executor, watchers, me
        self._sender, self._receiver = trio.open_memory_channel[FalseHead](MAX_QUEUED_REPORTS)
        self._accused: set[int] = {me}

    def on_observations(self, observations: Sequence[SignedObservation]) -> None:
        """Check the observations of a final view, and queue a report for each false head."""
        fresh = [signed for signed in observations if signed.signer not in self._accused]
        for head in find_false_heads(fresh, self._own_hash):
            try:
                self._sender.send_nowait(head)
            except trio.WouldBlock:
                return
            self._accused.add(head.signed.signer)
            log.warning("false_head", member=head.signed.signer, chain=head.head.chain)

    def _own_hash(self, chain: ChainId, number: int) -> bytes | None:
        watcher = self._watchers.get(chain)
        return None if watcher is None else watcher.index.hash_at(number)

    async def run(self) -> None:
        """Report until cancelled."""
        while True:
            await self._report(await self._receiver.receive())

    async def _report(self, evidence: FalseHead) -> None:
        chain = evidence.head.chain
        contract = self._network.chain(chain).contract("Committee")
        newest = self._watchers[chain].index.newest
        if contract is None or newest is None:
            return
        data = encode_call("Committee", "accuse_head", *evidence.arguments())
        deadline = self._watchers[chain].time + SLASHING_PROFILE.lifetime_s
        description = f"member {evidence.signed.signer} signed a false head {evidence.head.number}"
        key = keccak(b"head" + deadline.to_bytes(8, "big") + data)
        intent = SLASHING_PROFILE.intent(key, Call(chain, contract, data), deadline, description)
        try:
            outcome = await self._executor.submit(intent)
        except RemoteFault as fault:
            log.warning("accusation_failed", member=evidence.signed.signer, error=str(fault))
            self._accused.discard(evidence.signed.signer)
            return
        log.info("accused", member=evidence.signed.signer, status=outcome.status.value)
