"""`keeper audit view VIEW`: why a view was finalized, skipped or late, and which messages prove it.

The explanation comes from this node's write-ahead log, which has the certificates, and its journal
of events with local timestamps. Only the signers of a certificate are proven; the rest is this
node's own observation.
"""

from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.audit.evidence import open_database
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.common.errors import ConfigError
from p2p.consensus.effects import ViewEvent
from p2p.consensus.journal import Journal, JournalEntry
from p2p.consensus.recovery import is_reserved
from p2p.consensus.voting import leader_of
from p2p.consensus.wal import StoreLog
from p2p.types import Certificate, Committee, Kind

app = typer.Typer()

_SENTENCES = {
    ViewEvent.ENTERED: "This keeper entered the view; member {members} leads it.",
    ViewEvent.LEADER_INACTIVE: (
        "Leader {members} was inactive while a quorum was active, so it was skipped."
    ),
    ViewEvent.PROPOSAL: "The proposal of member {members} arrived.",
    ViewEvent.TIMEOUT: "The deadline passed without a certificate; member {members} led the view.",
    ViewEvent.VOTES_MISSING: "No vote for the block had arrived from member {members}.",
    ViewEvent.NOT_VOTING: "Member {members} had sent no vote for a block in the preceding views.",
    ViewEvent.DATA_MISSING: "This keeper could not validate the proposal yet: it lacked {detail}.",
    ViewEvent.NOTARIZED: "A quorum notarized the block: members {members}.",
    ViewEvent.NULLIFIED: "A quorum nullified the view: members {members}.",
    ViewEvent.FINALIZED: "A quorum finalized the block: members {members}.",
    ViewEvent.EQUIVOCATION: "Member {members} signed two conflicting messages.",
    ViewEvent.PROPOSAL_TOO_LARGE: "This keeper led, but its proposal was too large to send.",
    ViewEvent.STATE_MISSING: "This keeper could not continue: {detail}.",
    ViewEvent.VOTING_RESUMED: (
        "This keeper votes again: votes lost from its log can no longer conflict."
    ),
    ViewEvent.OWN_VOTE_UNKNOWN: (
        "This keeper's key cast a vote that its log lacks, so it only observes."
    ),
}


@dataclass(frozen=True, slots=True)
class Explanation:
    """The outcome and the timeline of one view, as this node observed them."""

    verdict: str
    leader: int | None
    lines: tuple[tuple[str, str], ...]
    absent: tuple[int, ...]


def explain_view(
    committee: Committee | None,
    entries: tuple[JournalEntry, ...],
    certificates: dict[Kind, Certificate],
    is_final: bool,
    view: int,
) -> Explanation:
    """Explain a view from its journal entries and certificates."""
    events = {entry.event for entry in entries}
    proof = certificates.get(Kind.FINALIZE) or certificates.get(Kind.NOTARIZE)
    if is_final:
        verdict = "final"
        if Kind.FINALIZE not in certificates:
            verdict += ", as an ancestor of a later finalized block"
        if ViewEvent.TIMEOUT in events or Kind.NULLIFY in certificates:
            verdict += ", but late"
    elif Kind.NULLIFY in certificates:
        proof = certificates[Kind.NULLIFY]
        verdict = "skipped: " + _skip_reason(entries, view)
    elif proof is not None:
        verdict = "notarized, not final"
        if ViewEvent.STATE_MISSING in events:
            verdict += ": no queried peer has its resulting state, which the next block needs"
    else:
        verdict = "open: no certificate reached this keeper"
    if not is_final:
        verdict += "".join(
            f"; {entry.detail}" for entry in entries if entry.event == ViewEvent.NOT_VOTING
        )
    lines = tuple((_clock(entry.at_ms), _sentence(entry)) for entry in entries)
    leader = leader_of(committee.config, view, committee.size) if committee else None
    signed = proof.signers if proof else ()
    members = range(committee.size) if committee and proof else ()
    return Explanation(verdict, leader, lines, tuple(m for m in members if m not in signed))


def _skip_reason(entries: tuple[JournalEntry, ...], view: int) -> str:
    if is_reserved(view):
        return "it has no block, because it is reserved for the recovery from lost vote logs"
    for entry in entries:
        if entry.event.startswith(ViewEvent.INVALID_BLOCK):
            return f"the leader's block is {entry.event} {entry.detail}".rstrip()
    events = {entry.event for entry in entries}
    if ViewEvent.LEADER_INACTIVE in events:
        return "its leader was inactive while a quorum was active"
    if ViewEvent.EQUIVOCATION in events:
        return "its leader or a voter equivocated"
    if ViewEvent.DATA_MISSING in events:
        return "too many keepers lacked data to validate the block in time"
    if ViewEvent.PROPOSAL in events:
        return "a block arrived, but its votes did not reach a quorum in time"
    return "no valid proposal arrived before the deadline"


def _clock(at_ms: int) -> str:
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%H:%M:%S.%f")[:-3]


def _sentence(entry: JournalEntry) -> str:
    members = ", ".join(str(member) for member in entry.members)
    template = _SENTENCES.get(entry.event)
    if template is not None:
        return template.format(members=members, detail=entry.detail)
    return f"{entry.event} (member {members}) {entry.detail}".rstrip()


@app.command()
def run(
    view: Annotated[int, typer.Argument(help="Number of the view; 0 is the newest.")] = 0,
    epoch: Annotated[int, typer.Option(help="Epoch; 0 is the newest.")] = 0,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Explain why a view was finalized, skipped or late, and which messages prove it."""
    with open_database(home) as store:
        journal, log = Journal(store), StoreLog(store)
        newest = journal.last() or (0, 0)
        epoch, view = epoch or newest[0], view or newest[1]
        committee = next(
            (committee for committee in journal.committees() if committee.epoch == epoch), None
        )
        entries = journal.entries(epoch, view)
        certificates = {
            kind: proof for kind in Kind if (proof := log.certificate(epoch, kind, view))
        }
        final = any(final.view == view for final in log.finals(epoch, view - 1, 1))
    if not entries and not certificates and not final:
        if newest == (0, 0):
            raise ConfigError(
                "this keeper has no journal of consensus, which only members of the committee keep",
                remedy="run this on a member; `keeper status` shows what this keeper waits for",
            )
        raise ConfigError(
            f"this keeper has no record of view {view} of epoch {epoch}",
            remedy="it was not running then, or the view is older than its journal",
        )
    explanation = explain_view(committee, entries, certificates, final, view)
    if as_json:
        print_json(
            {
                "epoch": epoch,
                "view": view,
                "verdict": explanation.verdict,
                "leader": explanation.leader,
                "signers": {
                    kind.name.lower(): proof.signers for kind, proof in certificates.items()
                },
                "did_not_sign": explanation.absent,
                "events": explanation.lines,
            }
        )
        return
    console().print(f"View {view} of epoch {epoch}: {explanation.verdict}")
    if explanation.leader is not None:
        console().print(f"Leader: member {explanation.leader}")
    for kind, proof in certificates.items():
        console().print(f"{kind.name.lower()} certificate: members {list(proof.signers)}")
    if explanation.absent:
        console().print(f"Did not sign: members {list(explanation.absent)}")
    print_table(("time (UTC)", "what this keeper saw"), explanation.lines)
