"""The conditions that say whether this keeper's release can work with the committee's."""

from collections.abc import Iterator

from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.formatting import keeper_name
from keeper.network.epoch.manager import EpochManager
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee.rule_sets import MemberRuleSets
from keeper.snapshot.state import OutdatedError
from p2p.types import Committee

_INSTALL = Remedy("Install a newer release.")
_TELL_OPERATORS = Remedy("Ask the operators of those members to install this release.")


def release_conditions(epochs: EpochManager) -> Iterator[Condition]:
    """Yield `outdated` and `rules_differ`."""
    work, committee = epochs.work, epochs.committee
    if epochs.phase == "outdated":
        yield bad("outdated", "", OutdatedError(epochs.parts.network.rule_set).what, _INSTALL)
    elif work is not None and work.state.outdated is not None:
        yield bad("outdated", "", work.state.outdated.what, _INSTALL)
    else:
        yield unknown("outdated") if work is None or work.state.final_at is None else ok("outdated")
    if work is None or committee is None:
        yield unknown("rules_differ")
    elif work.state.application.rule_sets.others:
        yield _difference(committee, work.state.application.rule_sets)
    else:
        yield unknown("rules_differ") if work.state.final_at is None else ok("rules_differ")


def _difference(committee: Committee, rule_sets: MemberRuleSets) -> Condition:
    clauses = [f"this keeper runs rule set {RULE_SET}"]
    for seat, number in sorted(rule_sets.others.items()):
        rules = f"rule set {number}" if number > RULE_SET else "an earlier release"
        name = keeper_name(committee.members[seat].address)
        clauses.append(f"member {seat} ({name}) runs {rules}")
    if rule_sets.lacks_quorum:
        clauses.append(
            f"this keeper agrees to no view until {committee.quorum} of the {committee.size}"
            " members run the same release as it does"
        )
    later = sum(number > RULE_SET for number in rule_sets.others.values())
    is_behind = later > committee.faults or later == len(rule_sets.others)
    step = _INSTALL if is_behind else _TELL_OPERATORS
    return bad("rules_differ", "", "; ".join(clauses), step, tolerated=not rule_sets.lacks_quorum)
