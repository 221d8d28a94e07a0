"""The conditions of a member's reports of unfinalized events, and of the agreed advances."""

from collections import Counter
from collections.abc import Iterator, Mapping

from keeper.common.condition import Condition, Remedy, bad, check, ok
from keeper.common.formatting import chain_name, truncated_dollars
from keeper.common.units import ChainId
from keeper.network.duties.head_logs import HeadLogs
from keeper.node.monitoring.node_checks import chain_error_text
from keeper.snapshot.reports.facts import agreed_in


def head_logs_condition(chain: ChainId, logs: HeadLogs) -> Condition:
    """Return whether a member can read the logs from which it reports and fills orders."""
    step = Remedy("Add a second provider, and check the endpoints:", "keeper doctor")
    return check("head_logs", str(chain), chain_error_text(chain, logs.problem), step)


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
