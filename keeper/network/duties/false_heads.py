"""Report members that signed a final block which its chain does not contain.

Such a block is a false head. Heads come from observations, the members' signed reports of what they
see on the chains. They are compared with this node's own index, which each chain's watcher keeps.

The evidence goes to `Committee.accuse_head` on that chain, and consensus then decides the penalty.
This also applies to the hub. Older contracts offer `Bonds.slash_head` there, but it is not used,
because it slashes at once, even if the chain itself broke finality. One accepted report per member
and epoch is enough.
"""

from collections.abc import Mapping, Sequence

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.network.duties.evidence import EvidenceSubmitter
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.false_heads import FalseHead, find_false_heads
from p2p.types import SignedObservation

log = structlog.get_logger(__name__)

MAX_QUEUED_REPORTS = 64
"""Queued reports: one per member, of at most 31."""
REJECTED_PAUSE_S = 60
"""The pause after a rejected report, before that member's next false head is reported."""


class FalseHeadReporter:
    """Compares the heads that members signed with this node's chains, as member `me`."""

    def __init__(
        self,
        network: NetworkSpec,
        submitter: EvidenceSubmitter,
        watchers: Mapping[ChainId, Watcher],
        me: int,
    ) -> None:
        self._network, self._submitter, self._watchers = network, submitter, watchers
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
        """Return a final block's hash, on a chain that has a contract to report to."""
        watcher = self._watchers.get(chain)
        if watcher is None or self._network.chain(chain).contract("Committee") is None:
            return None
        return watcher.index.hash_at(number)

    async def run(self) -> None:
        """Report until cancelled."""
        async with trio.open_nursery() as nursery:
            async for evidence in self._receiver:
                nursery.start_soon(self._report, evidence)

    async def _report(self, evidence: FalseHead) -> None:
        chain, member = evidence.head.chain, evidence.signed.signer
        contract = self._network.chain(chain).contract("Committee")
        assert contract is not None, "`_own_hash` skips the other chains"
        call = Call(chain, contract, encode_call("Committee", "accuse_head", *evidence.arguments()))
        description = f"member {member} signed a false head {evidence.head.number}"
        outcome = await self._submitter.submit(call, description)
        if outcome is None:
            self._accused.discard(member)
        elif outcome.succeeded:
            log.info("accused", member=member, status=outcome.status.value)
        elif outcome.reason is not Reason.MODE_OFF:
            await trio.sleep(REJECTED_PAUSE_S)
            self._accused.discard(member)
