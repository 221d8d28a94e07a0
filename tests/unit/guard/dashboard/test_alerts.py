"""The conditions of guarded accounts, and their effect on the readiness."""

from unittest.mock import Mock

import pytest

from keeper.common.condition import Remedy, State
from keeper.guard.budget import DailyBudget
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.doctor import grade_account
from keeper.guard.planner import Shortage
from keeper.guard.protection import AccountProtection, Concern, ConcernKind, ProtectionState
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.guard.status import AccountStatus
from keeper.node.monitoring.conditions import alerts_of, readiness

ACCOUNT = GuardedAccount(bytes(20), "aave", GuardSettings(10**6, 0, 10**6))


def conditions(state: str, **facts):
    protection = AccountProtection(ProtectionState(state), "it is so", **facts)
    status = AccountStatus(ACCOUNT, protection, Mock(budget=DailyBudget(10**9), sources=()))
    return AccountConditions().step(0, [status], "0x11", live=False)


@pytest.mark.parametrize(
    ("state", "facts", "reasons", "notes"),
    [
        ("protected", {}, 0, 0),
        ("degraded", {"shortage": Shortage.GAS}, 0, 1),
        ("rescuing", {"endangered": True}, 0, 1),
        ("rescuing", {"endangered": True, "liquidatable": True}, 1, 0),
        ("overdue", {}, 1, 0),
        ("unknown", {}, 1, 0),
        ("unprotected", {"shortage": Shortage.FUNDS}, 0, 1),
        ("unprotected", {"shortage": Shortage.FUNDS, "endangered": True}, 1, 0),
        ("unprotected", {"shortage": Shortage.GAS}, 1, 0),
    ],
)
def test_an_account_that_is_not_protected_is_one_reason_or_one_note(state, facts, reasons, notes):
    health = readiness(conditions(state, **facts))
    assert [code for code, _ in health.reasons] == ["guard"] * reasons
    assert [code for code, _ in health.notes] == ["guard"] * notes


def test_an_account_that_cannot_be_read_ends_none_of_its_alerts():
    states = {one.kind: one.state for one in conditions("unknown")}
    assert states.pop("unread") is State.BAD
    assert set(states.values()) == {State.UNKNOWN}
    assert {one.state for one in conditions("protected")} == {State.OK}


def test_an_alert_names_a_market_by_its_tokens_and_keeps_its_id_as_the_key():
    venue, place = "morpho/0x" + "ab" * 32, "Morpho WETH/USDC on Base"
    planned = Mock(budget=DailyBudget(10**9), state=Mock(place=place), sources=())
    protection = AccountProtection(ProtectionState.DEGRADED, "it is so")
    accounts = ACCOUNT, GuardedAccount(ACCOUNT.owner, venue, ACCOUNT.settings)
    statuses = [AccountStatus(account, protection, planned) for account in accounts]
    found = AccountConditions().step(0, statuses, "0x11", live=False)
    causes = {one.venue: one.cause for one in found if one.state is State.BAD}
    assert causes[venue] == f"for 0x0000…0000 at {place}, it is so"
    assert AccountStatus(accounts[1], protection).venue_name == "morpho/0xababab…"


def test_an_account_that_is_added_later_gets_time_for_its_first_reading():
    accounts = AccountConditions()
    accounts.step(0, [], "0x11", live=True)
    unread = [AccountStatus(ACCOUNT, AccountProtection(ProtectionState.UNKNOWN, "not read"))]
    states = [accounts.step(now, unread, "0x11", live=True)[0].state for now in (100, 120)]
    assert states == [State.UNKNOWN, State.BAD]


@pytest.mark.parametrize(("state", "danger"), [("protected", set()), ("unprotected", {"floor"})])
def test_each_concern_has_its_own_alert_and_its_own_step_in_the_doctor(state, danger):
    protection = AccountProtection(ProtectionState(state), "it is so", endangered=bool(danger))
    for kind in ConcernKind:
        protection = protection.with_concern(Concern(kind, kind, (Remedy(f"End the {kind}."),)))
    status = AccountStatus(ACCOUNT, protection, Mock(budget=DailyBudget(10**9), sources=()))
    found = AccountConditions().step(0, [status], "0x11", live=False)
    steps = {alert.kind: alert.remedies for alert in alerts_of(found)}
    assert steps.keys() == {*ConcernKind, *danger}
    finding = grade_account(status, "0x11", live=False, running=False)
    for kind in ConcernKind:
        assert steps[kind] == (Remedy(f"End the {kind}."),)
        assert f"End the {kind}." in finding.remedy
