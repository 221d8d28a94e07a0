"""Why a state need not be in a record. Any other state that no record has is a gap.

An alert decides a status unless it is a mere note: it is shown as a problem, or it ends readiness.
"""

from typing import NamedTuple

from keeper.node.monitoring.alerts import Readiness, Urgency
from keeper.node.monitoring.kinds import ALERT_KINDS


class Excuse(NamedTuple):
    """States that no seeded checker can enter, why not, and the test that enters them instead."""

    reason: str
    test: str
    states: tuple[str, ...]


def _items(kind: str, names: str) -> tuple[str, ...]:
    return tuple(f"{kind} {name}" for name in names.split())


HARMLESS: dict[str, tuple[str, ...]] = {
    "It is a note, which asks for no action and leaves the keeper ready.": tuple(
        f"alert {name}"
        for name, kind in ALERT_KINDS.items()
        if kind.urgency is Urgency.INFO and kind.readiness is Readiness.NOTE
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

_REFUSING_TOKEN = (
    "It needs a third party's token that refuses a receiver, and the checkers' networks list none."
)
TESTED_ELSEWHERE = (
    Excuse(
        "Every recorded checker gives its keeper work.",
        "tests/integration/node/test_standalone.py::test_a_standalone_keeper_reports_its_chains",
        ("alert idle",),
    ),
    Excuse(
        "They need Morpho's `PreLiquidation`, which no package has. The test has a stand-in.",
        "tests/integration/liquidator/test_venue_morpho.py"
        "::test_only_a_borrower_who_authorized_it_is_pre_liquidated",
        _items("function", "Close.close_pre_liquidation Close.onPreLiquidate"),
    ),
    Excuse(
        _REFUSING_TOKEN,
        "tests/contracts/flows/test_contracts_intents.py"
        "::test_a_token_that_rejects_its_receiver_does_not_block_settlement",
        ("function Intents.collect",),
    ),
    Excuse(
        _REFUSING_TOKEN,
        "tests/contracts/flows/test_contracts_repay.py"
        "::test_a_transfer_that_the_token_refuses_is_recorded_as_owed",
        ("function Repay.collect",),
    ),
    Excuse(
        "It needs Aave's pool on a chain of a network, and no checker with flows deploys Aave.",
        "tests/integration/flows/test_flow_repay.py::test_a_committed_flow_repays_at_aave",
        ("function Repay.deposit_for",),
    ),
    Excuse(
        "It ends the curse of a chain that reverts a final block, and no checker's chain does.",
        "tests/integration/network/test_member_incidents.py::test_the_members_handle_an_incident",
        ("function Breaker.lift",),
    ),
    Excuse(
        "It measures real time, and the checkers' keepers and policies run on virtual time.",
        "tests/integration/policies/test_policy_control.py"
        "::test_a_slow_machine_is_named_and_the_policy_is_not_blamed",
        ("alert slow",),
    ),
    Excuse(
        "It needs a quorum that runs a later release.",
        "tests/simulation/network/test_final_state.py::test_a_state_of_a_later_release_is_refused",
        ("alert outdated",),
    ),
    Excuse(
        "It needs a stored order that this release cannot sign.",
        "tests/simulation/guard/test_guard_service.py"
        "::test_a_stored_order_for_the_first_helper_fails_readiness_until_it_is_replaced",
        ("alert sign_again",),
    ),
)
"""States that move money or decide a status, but lie beyond the checkers."""

CASES: dict[str, tuple[str, ...]] = {
    "faults --story policy --only sweep --fault policy-does-not-load@* --first 1": (
        "alert policy",
    ),
    "trader_lives": ("function Breaker.propose_parameters",),
}
"""The arguments of `scripts/bench` for one run → states that it enters."""
