"""The conditions of a member's reports of unfinalized events, and of the agreed advances."""

from collections import Counter
from collections.abc import Iterator, Mapping

from keeper.common.amounts import truncated_dollars
from keeper.common.condition import Condition, Remedy, bad, check, ok
from keeper.common.formatting import chain_name, count
from keeper.common.units import ChainId
from keeper.network.duties.head_logs import HeadLogs
from keeper.node.monitoring.node_checks import chain_error_text
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot.reports.facts import MAX_ANSWERS, MAX_CONFIRMED, FactKind, agreed_in
from keeper.snapshot.reports.member import least_confirmed_uusd
from keeper.snapshot.state import SnapshotState


def head_logs_condition(chain: ChainId, logs: HeadLogs) -> Condition:
    """Return whether a member can read the logs from which it reports and fills orders."""
    step = Remedy("Add a second provider, and check the endpoints:", "keeper doctor")
    return check("head_logs", str(chain), chain_error_text(chain, logs.problem), step)


def answers_condition(state: SnapshotState, left_out: int) -> Condition:
    """Return whether answers to margin calls have room, given the accounts that a report lacks."""
    answers = sum(key[0] is not FactKind.CONFIRMED for key in agreed_in(state.rules).facts)
    risk = "The smallest accounts can be liquidated although they have answered their margin calls"
    if answers < MAX_ANSWERS:
        cause = f"the deposits and trades of {count(left_out, 'account')} wait for room in a report"
        step = Remedy("Tell traders near liquidation to answer early, because answers count late.")
        return check("answers_full", "", f"{cause}. {risk}" if left_out else "", step)
    cause = (
        f"the agreed state holds {answers:,} unfinalized deposits and trades, which is its limit."
        f" {risk}"
    )
    advice = "Tell traders near liquidation to reduce their positions instead of depositing."
    return bad("answers_full", "", cause, Remedy(advice))


def deposits_condition(state: SnapshotState) -> Condition:
    """Return whether the agreed state has room for a further deposit that is not final."""
    taken = sum(key[0] is FactKind.CONFIRMED for key in agreed_in(state.rules).facts)
    least = least_confirmed_uusd(taken)
    if least == MIN_CAPITAL_UUSD:
        return ok("backlog", "deposits")
    which = "further ones" if taken >= MAX_CONFIRMED else f"those below {truncated_dollars(least)}"
    cause = f"{taken:,} deposits are not final yet, so {which} back credit only once they are final"
    return bad("backlog", "deposits", cause, Remedy("Wait until those deposits are final."))


def advance_conditions(states: Mapping[str, bytes]) -> Iterator[Condition]:
    """Yield an alert for each chain with lost advances among a snapshot's rule states."""
    lost = Counter[ChainId]()
    for (_, chain, _, _, _), advance in agreed_in(states).advances.items():
        lost[chain] += advance.lost
    yield ok("advance_lost")
    for chain, uusd in sorted((+lost).items()):
        cause = (
            f"advanced deposits of {truncated_dollars(uusd)} have vanished from"
            f" {chain_name(chain)}, and still use its allowance"
        )
        step = Remedy(
            "Ask the governor to review the chain's `confirmations`, and then to change its"
            " `allowance` by any amount."
        )
        yield bad("advance_lost", str(chain), cause, step)
