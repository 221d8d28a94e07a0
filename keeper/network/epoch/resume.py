"""Answer `keeper network committee resume`: choose the state to continue from, and consent.

    own final state, own backup, the peers' states and backups ─▶ the newest certified one
        ─▶ the executed decisions that it lacks, pending keys, frozen coins ─▶ the operator agrees
        ─▶ not its own final state? adopt it, and start its epoch again ─▶ consent to a skip

docs/explanation/decisions/0006-lost-vote-logs.md has the argument.
"""

from collections.abc import Callable, Iterator, Mapping

import structlog
from msgspec.structs import replace

from keeper.common.formatting import count, sentence, utc_time
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK
from keeper.network.components import NodeComponents
from keeper.network.epoch.lost_decisions import LostDecisions, describe, find_lost_decisions
from keeper.network.epoch.pending_keys import PendingKey
from keeper.network.epoch.records import FIND_RECORD, CeremonyRecords
from keeper.network.epoch.registry import CommitteeRegistry
from keeper.network.epoch.resume_request import (
    OPTION,
    ResumeAnswer,
    ResumeRequest,
    take_request,
    write_answer,
)
from keeper.network.epoch.session import ConsensusSession
from keeper.network.sync.newest_state import AdoptableState, NewestState, StateSurvey
from keeper.node.backup_state import BackupState
from keeper.snapshot.committee.rotation import rotation_in
from keeper.snapshot.state import OutdatedError
from keeper.snapshot.types import Snapshot
from p2p.consensus.recovery import SLOT_TICKS
from p2p.consensus.wal import Final, StoreLog
from p2p.identity import peer_id_text
from p2p.types import Committee

log = structlog.get_logger(__name__)

POLL_S = 5.0
_NOT_HALTED = (
    "consensus has not halted on this keeper",
    "wait until `keeper status` says that consensus has halted",
)
_NO_RECORD = (
    "a committee change is pending whose key no linked keeper has",
    f"recover that key, or accept that risk with {OPTION}",
)
_NO_STATE = (
    "this keeper has no agreed state to continue from",
    "link it to a member that has its database, or a backup of this or the previous committee that"
    " a release after 0.5.0 has made; see `keeper network peers`",
)


class Resumer:
    """Serves the operator's requests.

    Args:
        parts: the node's components.
        registry: the registered committees.
        records: finds the records of pending keys.
        session: returns the active session, or None unless this keeper is a member.
        on_newer: receives a state that must replace the active epoch's, by a call of `adopt`.
    """

    def __init__(
        self,
        parts: NodeComponents,
        registry: CommitteeRegistry,
        records: CeremonyRecords,
        session: Callable[[], ConsensusSession | None],
        on_newer: Callable[[AdoptableState], None],
    ) -> None:
        self._parts, self._registry, self._records = parts, registry, records
        self._session, self._on_newer = session, on_newer
        self._states = NewestState(BackupState(parts.store), parts.p2p)

    async def run(self) -> None:
        """Answer requests until cancelled."""
        while True:
            await aligned_sleep(POLL_S)
            if (session := self._session()) and (request := take_request(self._parts.home)):
                write_answer(self._parts.home, await self._answer(request, session))

    def adopt(self, state: AdoptableState) -> None:
        """Store a state as the newest final one. No epoch may be active."""
        block = state.block
        certificate = state.certificate
        parts = self._parts
        final = Final(block.epoch, block.view, certificate.digest)
        # The archive comes second, so that a crash in between leaves the state to be adopted.
        StoreLog(parts.store).write((block, certificate, final))
        parts.archive.add(certificate.digest, state.snapshot, CLOCK.unix_ms())
        parts.announce_cut(state.snapshot)
        log.warning("state_adopted", view=block.view, peer=peer_id_text(state.peer))

    async def _answer(self, request: ResumeRequest, session: ConsensusSession) -> ResumeAnswer:
        parts = self._parts
        core = session.core
        if not (core.is_stalled or core.has_lost_log):
            return _refused(ResumeAnswer(request.id), *_NOT_HALTED)
        stored = parts.archive.state()
        own = stored[1] if stored else None
        place = (own.header.epoch, own.header.view) if own else (0, 0)
        try:
            survey = await self._states.survey(self._committees(), place)
        except OutdatedError as error:
            return _refused(ResumeAnswer(request.id), error.what, error.remedy)
        snapshot = survey.newer.snapshot if survey.newer else own
        if snapshot is None:
            return _refused(ResumeAnswer(request.id), *_NO_STATE)
        # A state that another member has just adopted counts as progress for the core.
        is_old = core.timing.tick_at(CLOCK.unix()) - snapshot.header.tick >= SLOT_TICKS
        if not is_old and (survey.newer or not core.is_stalled):
            return _refused(ResumeAnswer(request.id), *_NOT_HALTED)
        lost = await find_lost_decisions(parts.network, parts.watchers, snapshot)
        held = {key: await self._records.find(key) is not None for key in lost.pending}
        key_lines = self._key_lines(held, snapshot)
        lines = *self._lines(session.committee, snapshot, survey, lost), *key_lines
        plan = ResumeAnswer(request.id, snapshot.header.view, lines)
        if not all(held.values()) and not request.accepts_loss:
            return _refused(plan, *_NO_RECORD)
        if survey.newer and (refusal := self._obstacle(request, session.committee, survey, lost)):
            return _refused(plan, *refusal)
        if lost.unfinal:
            return _refused(
                plan,
                f"{count(lost.unfinal, 'lost payment is', 'lost payments are')} not final yet."
                " The rules would not see that, and could pay twice",
                "run the command again once the chains have finalized their present blocks",
            )
        if request.view is None:
            return plan
        if request.view != plan.view or session is not self._session():
            return _refused(plan, "the newest state has changed", "run the command again")
        log.warning("resume_requested", view=plan.view, lost=len(lost.forged.new_effects))
        if survey.newer:
            self._on_newer(survey.newer)
        else:
            session.consent_to_resume()
        return plan

    def _key_lines(self, held: Mapping[PendingKey, bool], snapshot: Snapshot) -> Iterator[str]:
        for key, is_held in held.items():
            yield sentence(key.text(counts_seconds=self._parts.network.contracts.counts_seconds))
            if is_held:
                yield "This keeper has the record of that key, so its members can sign with it."
                continue
            yield (
                "No linked keeper has the record of that key. Once it is activated on any chain,"
                " the vaults' funds can be locked for good."
            )
            yield f"{FIND_RECORD} {self._records.recover_command(key.epoch)}"
            yield key.replacement(rotation_in(snapshot.state.rules))

    def _committees(self) -> list[Committee]:
        """Return the newest committee and the one before it. Earlier members may have no bond."""
        newest = self._registry.newest()
        epochs = (newest, self._registry.epoch(newest.number - 1)) if newest else ()
        return list(filter(None, map(self._registry.committee, filter(None, epochs))))

    def _silent(self, committee: Committee, survey: StateSurvey) -> list[int]:
        answered = {*survey.answered, self._parts.keys.peer_id}
        return [seat for seat, one in enumerate(committee.members) if one.peer_id not in answered]

    def _obstacle(
        self, request: ResumeRequest, committee: Committee, survey: StateSurvey, lost: LostDecisions
    ) -> tuple[str, str] | None:
        """Return why a state that is not this keeper's own cannot be adopted, with the remedy."""
        if committee.size - len(self._silent(committee, survey)) < committee.quorum:
            return (
                "too few members have said whether they have a newer state",
                f"start at least {committee.quorum} members; see `keeper network peers`",
            )
        if (lost.may_exist or survey.withheld) and not request.accepts_loss:
            return (
                "this state may lack decisions that the chains have executed",
                f"find a newer backup or database, or accept the consequences with {OPTION}",
            )
        return None

    def _lines(
        self, committee: Committee, snapshot: Snapshot, survey: StateSurvey, lost: LostDecisions
    ) -> Iterator[str]:
        network = self._parts.network
        header = snapshot.header
        when = utc_time((network.genesis_time_ms + header.tick * network.tick_ms) // 1000)
        yield (
            f"The committee will continue from view {header.view:,} of {when}, without any"
            " conflicting vote."
        )
        if survey.newer:
            peer = survey.newer.peer
            seat = committee.index_of_peer(survey.newer.peer)
            source = f"peer {peer_id_text(peer)}" if seat is None else f"member {seat}"
            source = "its backup" if peer == self._parts.keys.peer_id else source
            yield f"This keeper adopts that state from {source}."
        if survey.withheld:
            yield f"View {survey.withheld:,} is final too, but no peer supplies its state."
        for seat in self._silent(committee, survey):
            yield f"Member {seat} has not answered, and may have a newer state."
        yield from describe(network, lost)
        if network.has_bitcoin_chain:
            from keeper.network.epoch.frozen_coins import frozen_coins  # only for UTXO chains

            yield from frozen_coins(self._parts, self._registry.tables())


def _refused(answer: ResumeAnswer, refusal: str, remedy: str) -> ResumeAnswer:
    return replace(answer, refusal=refusal, remedy=remedy)
