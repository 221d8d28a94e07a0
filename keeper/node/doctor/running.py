"""`keeper doctor`: check what a running node reports in its status."""

from collections.abc import Iterator
from typing import Any

from keeper.node.doctor.finding import Finding, failure, ok, warning
from keeper.settings.config import Config, policy_modes_text

_NO_VIEW = frozenset({"no_final_view", "no_sealed_view"})
_NOT_WORKING = _NO_VIEW | {"chain_behind", "index_differs", "not_validating", "key_share"}
"""Readiness codes of a keeper that cannot vote, or whose network makes no decisions."""


def has_peer(status: Any) -> bool:
    """Return whether the node is linked to a peer."""
    rows = status.get("peers") if isinstance(status, dict) else None
    return isinstance(rows, list) and any(
        isinstance(row, dict) and row.get("connected") for row in rows
    )


def check_running_policies(status: Any, settings: Config) -> Iterator[Finding]:
    """Check that the running node uses the policies in keeper.toml, which it reads at startup."""
    running_modes = status.get("policies") if isinstance(status, dict) else None
    if running_modes and running_modes != settings.policy_modes:
        yield warning(
            "policies_running",
            f"the keeper still runs {policy_modes_text(running_modes)}; "
            f"keeper.toml has {policy_modes_text(settings.policy_modes)}",
            "restart the keeper",
        )


def check_status(status: Any) -> Iterator[Finding]:
    """Check the status that a running node reports."""
    try:
        reasons = [str(text) for _, text in status["health"]["reasons"]]
        notes = status["health"].get("notes", ())
        missing_votes = [str(text) for code, text in notes if code == "votes_missing"]
        # A keeper that has just started has seen no view yet, which by itself is no failure.
        codes = {code for code, _ in status["health"]["reasons"]}
        if "no_view_yet" in dict(notes) and not missing_votes:
            codes -= _NO_VIEW
        dropped = sum(sum(peer["drops"].values()) for peer in status["peers"])
        linked = sum(bool(peer["connected"]) for peer in status["peers"])
        faults = dict(status.get("policy_faults", {}))
    except KeyError, TypeError, ValueError, AttributeError:
        yield failure(
            "running",
            "another program answers on the HTTP port",
            "stop it, or choose another http.port in keeper.toml",
        )
        return
    if reasons:
        grade = failure if codes & _NOT_WORKING else warning
        yield grade("running", "; ".join(reasons), "keeper status; keeper audit view VIEW")
    else:
        yield ok("running", f"ready, {linked} peers linked, {dropped} messages dropped")
    if missing_votes:
        yield warning(
            "votes", "; ".join(missing_votes), "ask that member's operator to run keeper doctor"
        )
    yield from check_rpc_usage(status)
    if faults:
        text = ", ".join(f"{name}: {count}" for name, count in faults.items())
        last = str(status.get("policy_fault", ""))
        yield warning(
            "policy_faults", f"{text}; the last: {last}" if last else text, "keeper policy check"
        )


FREE_CALLS_PER_DAY, PAID_CALLS_PER_DAY = 37_500, 187_500
"""Calls that a typical free RPC plan and a small paid plan allow: 3 and 15 million of the
provider's billing units a day, at 80 units per call.
"""


def check_rpc_usage(status: Any) -> Iterator[Finding]:
    """Check the number of daily RPC calls per endpoint."""
    for chain, row in sorted(status.get("chains", {}).items()):
        count = row.get("calls_a_day", 0)
        plans = (
            f"a typical free plan allows {FREE_CALLS_PER_DAY},"
            f" and a small paid plan {PAID_CALLS_PER_DAY}"
        )
        text = f"one endpoint gets {count} calls a day; {plans}"
        if count > PAID_CALLS_PER_DAY:
            yield warning(
                f"calls_{chain}", text, "a larger plan, a node of your own, or fewer markets"
            )
        elif count:
            yield ok(f"calls_{chain}", text)
