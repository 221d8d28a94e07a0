"""The conditions of consensus as one network node sees it: its phase, quorum, views and members.

`epochs.work` runs the active epoch, and is None before the first.
"""

from collections.abc import Iterator, Mapping, Sequence

from keeper.common.condition import Condition, Remedy, State, bad, check, ok, unknown
from keeper.common.formatting import count, keeper_name, rate_text
from keeper.common.timing.clock import CLOCK, NEVER, Clock
from keeper.network.components import NodeComponents
from keeper.network.epoch.final_state import FinalState
from keeper.network.epoch.manager import EpochManager
from keeper.network.epoch.member import MemberWork
from p2p.types import Committee

PHASES = {
    "starting": "it is catching up with the chains",
    "waiting": "it waits until the network has enough keepers with a bond",
    "ceremony": "it is generating the first group key with the other members",
    "registering": "the group key is generated; it must still be registered on every chain",
}
"""The phases before an epoch is active, except `outdated`, which has its own condition."""
STALE_VIEWS_S = 10.0
"""A node is not ready after this long without a finalized or sealed view: many view timeouts."""
CATCH_UP_S = 20.0
"""Late views are not announced for this long after an epoch's start, or the return of a quorum."""
SEAL_GAP = 20
"""Alert threshold for final views without a seal. A healthy committee has one or two."""
LOW_SHARE_PPM, RECOVERED_SHARE_PPM = 850_000, 950_000
"""Alert threshold for a member's share of observations, and the share that ends the alert."""
CHECK_PEERS = Remedy("See which peers are missing:", "keeper network peers")
RESUME = Remedy(
    "If no member with a vote log can return, at least a third of the members, including all that"
    " lost theirs, run:",
    "keeper network committee resume",
)
_REPAIR_SHARE = Remedy(
    "Ask that member's operator to restart it with this release, which repairs its share."
)
_NO_QUORUM = "consensus loses its quorum"
_FINAL_KINDS = ("halted", "stuck", "no_final_view")
_SEAL_KINDS = ("unsealed", "no_sealed_view", "seal_gap")


class ConsensusConditions:
    """Reports whether this node takes part in consensus, and whether views are final and sealed."""

    def __init__(self, parts: NodeComponents, epochs: EpochManager, clock: Clock = CLOCK) -> None:
        self._parts, self._epochs, self._clock = parts, epochs, clock
        self._epoch, self._lacked_quorum = 0, False
        self._has_low_share = False
        self._disturbed_at = NEVER
        """When this node first saw the active epoch, or last lost or regained a quorum."""

    def conditions(self) -> Iterator[Condition]:
        """Yield the current conditions."""
        phase, work, committee = self._epochs.phase, self._epochs.work, self._epochs.committee
        if phase in PHASES:
            waits = "; ".join(wait.text for wait in self._epochs.waits())
            yield unknown("phase", phase, waits or PHASES[phase])
        if work is None or committee is None:
            if phase in ("member", "follower"):
                yield from _first_views()
            for kind in ("quorum", "held_back", *_FINAL_KINDS, *_SEAL_KINDS, "last_spare"):
                yield unknown(kind)
            yield from map(unknown, ("observations", "bad_shares"))
            return
        reachable = {row.peer for row in self._parts.p2p.peers() if row.reachable}
        others = {
            seat: member.peer_id in reachable
            for seat, member in enumerate(committee.members)
            if member.address != self._parts.keys.address
        }
        member = work if isinstance(work, MemberWork) else None
        missing = member.session.missing_votes() if member else {}
        linked, needed = sum(others.values()), committee.quorum - 1
        lacks_quorum = member is not None and linked < needed
        if lacks_quorum != self._lacked_quorum or committee.epoch != self._epoch:
            self._epoch, self._disturbed_at = committee.epoch, self._clock.now()
        self._lacked_quorum = lacks_quorum
        cause = f"{count(linked, 'other keeper')} can be reached, {needed} are needed"
        yield check("quorum", "", cause if lacks_quorum else "", CHECK_PEERS)
        yield check("held_back", "", (member.session if member else work.state).last_error)
        # Only a member has the journal of consensus that `audit view` reads.
        audit = [Remedy("See the cause:", "keeper audit view")] if member else []
        unlinked = [seat for seat, is_linked in others.items() if member and not is_linked]
        causes = {seat: f"member {seat} cannot be reached" for seat in unlinked}
        if (rule_sets := work.state.application.rule_sets).lacks_quorum:
            # The members of this release do not vote either, but only because they wait.
            causes |= {seat: f"member {seat} runs another release" for seat in rule_sets.others}
            audit = [Remedy("Upgrade all members to the same release.")]
        else:
            causes |= missing
        is_halted = committee.size - len(causes) < committee.quorum
        if is_halted and member and member.session.lost_logs:
            audit.insert(0, RESUME)
        final = self._final(work.state, "halted" if is_halted else "stuck", causes, audit)
        yield from _one_of(_FINAL_KINDS, final)
        unfit = self._epochs.shares.unable_to_sign() if member and self._epochs.shares else {}
        yield from _one_of(_SEAL_KINDS, self._sealed(work.state, final, unfit | causes))
        yield from self._first_view_notes(work.state, final)
        absent = unfit | causes
        if absent and not is_halted and committee.size - len(absent) <= committee.quorum:
            yield _last_spare(absent, "seals stop" if absent.keys() - causes else _NO_QUORUM)
        else:
            yield (ok if final.state is State.OK and not lacks_quorum else unknown)("last_spare")
        yield from _members(committee, others, missing)
        yield check("bad_shares", "", "; ".join(unfit.values()), _REPAIR_SHARE)
        yield self._share(member.session.observation_share.ppm) if member else ok("observations")

    def _share(self, ppm: int | None) -> Condition:
        if ppm is None:
            return unknown("observations")
        self._has_low_share = ppm < (RECOVERED_SHARE_PPM if self._has_low_share else LOW_SHARE_PPM)
        cause = (
            f"only {rate_text(ppm)} of the newest final blocks have this keeper's observation,"
            " and its member rewards are that much of a full share"
        )
        step = Remedy("Check the clock, the load and the round trips:", "keeper network peers")
        return check("observations", "", cause if self._has_low_share else "", step)

    @property
    def _is_catching_up(self) -> bool:
        return self._clock.age_s(self._disturbed_at) < CATCH_UP_S

    def _late(self, name: str, at: float | None) -> str:
        """Return a clause if no view has recently become final or sealed."""
        if at is None:
            return f"no view became {name} here yet"
        age_s = self._clock.now() - at
        return f"no view became {name} here for {age_s:.0f} s" if age_s > STALE_VIEWS_S else ""

    def _final(
        self, state: FinalState, kind: str, missing: Mapping[int, str], audit: Sequence[Remedy]
    ) -> Condition:
        late = self._late("final", state.final_at)
        if not late or self._is_catching_up:
            return check("no_final_view", "", late)
        if kind == "halted":
            late += ", because consensus has halted without a quorum"
        return bad(kind, "", "; ".join((late, *missing.values())), *audit, CHECK_PEERS)

    def _sealed(self, state: FinalState, final: Condition, absent: Mapping[int, str]) -> Condition:
        late = self._late("sealed", state.sealed_at)
        if late and (self._is_catching_up or final.state is not State.OK):
            return bad("no_sealed_view", "", late)
        if late:
            cause = "; ".join((f"{late}, so no decision reaches the chains", *absent.values()))
            return bad("unsealed", "", cause, CHECK_PEERS)
        if state.view - state.sealed_view <= SEAL_GAP:
            return ok("seal_gap")
        if self._is_catching_up:
            return unknown("seal_gap")
        cause = (
            f"view {state.view:,} is final but the newest sealed view is"
            f" {state.sealed_view:,}, so decisions reach the chains late"
        )
        return bad("seal_gap", "", cause, CHECK_PEERS)

    def _first_view_notes(self, state: FinalState, final: Condition) -> Iterator[Condition]:
        """Say that late views are the first ones, and name the newest archived seal meanwhile."""
        if state.sealed_at is not None:
            return
        if state.final_at is None or final.state is State.OK:
            yield _NO_VIEW_YET
        if (sealed := self._parts.archive.newest_sealed()) is not None:
            text = f"the newest sealed view in this keeper's database is {sealed.header.view:,}"
            yield bad("last_seal", "", text)


_NO_VIEW_YET = bad(
    "no_view_yet", "", "it waits for the first view since its start or the committee change"
)


def _first_views() -> Iterator[Condition]:
    yield unknown("no_final_view", "", "no view became final here yet")
    yield unknown("no_sealed_view", "", "no view became sealed here yet")
    yield _NO_VIEW_YET


def _one_of(kinds: Sequence[str], found: Condition) -> Iterator[Condition]:
    """Yield alternative descriptions of one problem. None of them ends before the problem does."""
    yield found
    for kind in kinds:
        if kind != found.kind:
            yield ok(kind) if found.state is State.OK else unknown(kind)


def _last_spare(absent: Mapping[int, str], effect: str) -> Condition:
    cause = "; ".join(
        (f"if one more member fails, {effect}", *map(absent.__getitem__, sorted(absent)))
    )
    step = Remedy("Tell that member's operator, and do not restart now:", "keeper network peers")
    return bad("last_spare", "", cause, step)


def _members(
    committee: Committee, others: Mapping[int, bool], missing: Mapping[int, str]
) -> Iterator[Condition]:
    """Report whether each other member is linked and votes. Both mappings are by seat."""
    for seat, is_linked in others.items():
        name, silence = keeper_name(committee.members[seat].address), missing.get(seat, "")
        if is_linked:
            yield from (ok("member", name), check("votes", name, silence))
        else:
            yield bad("member", name, f"member {seat} cannot be reached", CHECK_PEERS)
            yield unknown("votes", name, silence)  # the text is a note of /readyz, and no alert
