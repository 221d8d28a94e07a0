"""Slashing: submit proof of equivocation to the Bonds contract, which takes the member's bond.

    Evidence (two signed votes) ─▶ hub, slash_conflict ─▶ banned permanently

Every honest keeper sees the pair and submits it, and the first receives the reporter's reward. For
the others, the simulation fails at no cost.

Slashing for a missed award or a falsely signed block is in keeper/snapshot/competition.
"""

import structlog
import trio

from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.network.duties.evidence import EvidenceSubmitter
from keeper.settings.network import NetworkSpec
from p2p.consensus.voting import Evidence, slash_arguments

log = structlog.get_logger(__name__)

MAX_QUEUED_EVIDENCE = 64
"""Queued pairs: one per member and retained view. More pairs about one member add nothing."""


class Slasher:
    """Submits evidence as this keeper."""

    def __init__(self, network: NetworkSpec, submitter: EvidenceSubmitter) -> None:
        self._network, self._submitter = network, submitter
        self._sender, self._receiver = trio.open_memory_channel[Evidence](MAX_QUEUED_EVIDENCE)
        self._reported: set[tuple[bytes, int]] = set()
        """The reported members of the latest committee, as (committee hash, member index)."""

    def offer(self, evidence: Evidence) -> None:
        """Queue a verified pair of votes. One per member is enough to slash its bond."""
        culprit = evidence.config, evidence.culprit
        if culprit in self._reported:
            return
        try:
            self._sender.send_nowait(evidence)
        except trio.WouldBlock:
            return
        self._reported = {
            reported for reported in self._reported if reported[0] == evidence.config
        } | {culprit}

    async def run(self) -> None:
        """Submit until cancelled, also all evidence from before a restart."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._submitter.resume)
            async for evidence in self._receiver:
                nursery.start_soon(self._submit, evidence)

    async def _submit(self, evidence: Evidence) -> None:
        bonds = self._network.chain(self._network.hub).contract("Bonds")
        if bonds is None:
            return
        data = encode_call("Bonds", "slash_conflict", *slash_arguments(evidence))
        call = Call(self._network.hub, bonds, data)
        description = f"member {evidence.culprit} equivocated in view {evidence.view}"
        outcome = await self._submitter.submit(call, description)
        # None means that no attempt reached the contract, so the member may be reported again.
        if outcome is None:
            self._reported.discard((evidence.config, evidence.culprit))
        elif outcome.succeeded:
            log.info("slashed", culprit=evidence.culprit, status=outcome.status.value)
