"""`keeper doctor`: report the protection of every guarded account.

The guard protects the owner's positions from liquidation. It sends from the account of the role
`SETTLEMENT`, in live mode or with a permit (`permits.py`).
"""

from keeper.common.condition import Remedy
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.common.formatting import short
from keeper.guard.dashboard.alerts import remedy_of
from keeper.guard.inspection import inspect
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.venue import KeyCheck, MarginVenue
from keeper.guard.protection import ProtectionState
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.review import review_once
from keeper.guard.status import AccountStatus, as_reported
from keeper.guard.wiring import has_guarded_accounts
from keeper.node.doctor.finding import Finding, Grade, failure, ok, warning
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.node.monitoring.notifier import setup_steps
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.transactions.request import SenderRole
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.accounts import account_of

_TOLERABLE = (ProtectionState.DEGRADED, ProtectionState.RESCUING)
"""The account is protected with a weakness, such as low funds, or the guard is acting on it."""


async def examine(
    session: Session, config: Config, keys: Keys | None, running: bool, reported: object = None
) -> list[Finding]:
    """Return one finding per guarded account. `reported` is the /status of a running keeper."""

    async def findings(guard: Guard) -> list[Finding]:
        await review_once(GuardContext(config.home, lambda _: session), guard, guard.accounts)
        address = guard.venues.funding_address
        graded = [
            grade_account(as_reported(status, reported), address, live=guard.live, running=running)
            for status in guard.statuses()
        ]
        graded += [
            warning("notify", step.text, step.command or "see docs/how-to/guard.md")
            for step in setup_steps(config.notify)
        ]
        return graded + await _key_findings(guard)

    found = _published_stops(reported)
    try:
        if keys is not None and has_guarded_accounts(config):
            sender = account_of(keys, SenderRole.SETTLEMENT)
            found += await inspect(session, config, sender, findings)
    except FlowkeeperError as error:
        found.append(failure("guard", str(error), "`keeper guard list` shows the guarded accounts"))
    return found


async def _key_findings(guard: Guard) -> list[Finding]:
    """Check the agent wallets and API keys of the exchanges that have guarded accounts."""
    findings = []
    for name, venue in (
        guard.venues.exchanges.items() if isinstance(guard.venues, AllVenues) else ()
    ):
        accounts = [
            account for account in guard.accounts if account.venue.partition("/")[0] == name
        ]
        try:
            checks = await venue.check_keys(accounts) if isinstance(venue, MarginVenue) else []
        except RemoteFault as fault:
            checks = [
                KeyCheck(f"its keys cannot be checked: {fault}", "check its settings", fatal=True)
            ]
        for check in checks:
            grade = Grade.FAILURE if check.fatal else Grade.WARNING if check.remedy else Grade.OK
            findings.append(Finding("exchange", grade, f"{name}: {check.text}", check.remedy))
    return findings


def grade_account(
    status: AccountStatus, funding_address: str, *, live: bool, running: bool
) -> Finding:
    """Grade one account. A keeper that only observes or is not started yet gets only a warning."""
    state = status.protection.state
    protection = status.protection
    shown = status if running else status.while_stopped()
    text = f"{short(status.account.owner)} at {status.venue_name} is {shown.label}: {shown.reason}"
    if status.liquidation:
        return warning(
            "guard", text, "Check the account, and what the guard did: keeper guard history"
        )
    if running and state is ProtectionState.PROTECTED:
        return ok("guard", text)
    steps = [step for concern in protection.concerns for step in concern.remedies]
    if not running and (state is ProtectionState.PROTECTED or state in _TOLERABLE):
        steps.append(Remedy("Start the keeper:", "keeper run"))
    elif status.protection.basic.state is not ProtectionState.PROTECTED:
        steps.insert(0, remedy_of(status, funding_address, live=live))
    remedy = "\n".join(f"{step.text} {step.command}".rstrip() for step in dict.fromkeys(steps))
    tolerable = state is ProtectionState.PROTECTED or state in _TOLERABLE
    only_observes = not (live or status.permission.sends or protection.is_withheld)
    tolerable |= only_observes and state is ProtectionState.UNPROTECTED
    return (warning if tolerable else failure)("guard", text, remedy)


def _published_stops(reported: object) -> list[Finding]:
    """Return the published stop losses that a running keeper cannot execute at their prices."""
    health = reported.get("health") if isinstance(reported, dict) else None
    notes = health.get("notes", ()) if isinstance(health, dict) else ()
    kind = ALERT_KINDS["published_stop"]
    return [warning("guard", text, kind.advice) for code, text in notes if code == kind.code]
