"""Why a state need not be in a record. Any other state that no record has is a gap.

An alert decides a status unless it is a mere note: it is shown as a problem, or it ends readiness.
"""

from keeper.node.monitoring.alerts import Readiness, Urgency
from keeper.node.monitoring.kinds import ALERT_KINDS


def _items(kind: str, names: str) -> tuple[str, ...]:
    return tuple(f"{kind} {name}" for name in names.split())


def _cancellations(*reasons: str) -> tuple[str, ...]:
    return tuple(f"cancellation perps: {reason}" for reason in reasons)


HARMLESS: dict[str, tuple[str, ...]] = {
    "It is a note, which asks for no action and leaves the keeper ready.": tuple(
        f"alert {name}"
        for name, kind in ALERT_KINDS.items()
        if kind.urgency is Urgency.INFO and kind.readiness is Readiness.NOTE
    ),
    "It refuses an outside call of `carry_out`, and `fill` always calls as the venue.": (
        _cancellations("only self-call")
    ),
    "It cannot occur: `carry_out` sets `fill_at`, so `_mark_price` does not call `_price`.": (
        _cancellations("no price", "price from the future", "stale price", "unfinished round")
    ),
    "Only a guard of the breaker may call it, and no contract of the network does.": (
        _items("function", "Breaker.consume Breaker.inflow Breaker.outflow")
    ),
    "Only the bound `Awards` may call it, and that has no such call.": ("function Bonds.no_show",),
    "It marks a seal as used for its caller alone, and no contract calls it.": (
        "function Committee.take",
    ),
    "It logs the owner of an account, as each deposit and withdrawal does.": (
        "function Vault.register",
    ),
    "It starts the timelock of a looser limit, which only a later call sets.": (
        "function Breaker.announce",
    ),
    "It changes who the governor is, and no limit, level or balance.": (
        _items("function", "Breaker.accept Breaker.hand_over")
    ),
}
"""A reason why states move no money and decide no status → those states."""

CASES: dict[str, tuple[str, ...]] = {
    "faults --story policy --only sweep --fault policy-does-not-load@*": ("alert policy",),
    "pairs --world usdc --rule-set 5": ("refusal pool open_request",),
    "trader_lives": ("function Breaker.propose_parameters",),
}
"""The arguments of `scripts/bench` for one run → states that it enters."""
