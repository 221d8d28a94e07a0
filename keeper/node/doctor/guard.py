"""Report the protection of every guarded account."""

from keeper.common.errors import FlowkeeperError
from keeper.guard.inspection import inspect
from keeper.guard.protection import ProtectionState
from keeper.guard.service import Guard
from keeper.guard.status import AccountStatus
from keeper.guard.wiring import guards_accounts
from keeper.node.dashboard.formatting import short
from keeper.node.dashboard.guard_alerts import remedy_of
from keeper.node.doctor.finding import Finding, bad, fine, odd
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.transactions.accounts import account_of
from keeper.transactions.request import SenderRole

_TOLERABLE = (ProtectionState.DEGRADED, ProtectionState.RESCUING)


async def examine(config: Config, keys: Keys | None) -> list[Finding]:
    """Return one finding per guarded account."""

    async def findings(guard: Guard) -> list[Finding]:
        address = guard.venues.funding_address
        return [judge(status, address, live=guard.live) for status in guard.statuses()]

    try:
        if keys is None or not guards_accounts(config):
            return []
        return await inspect(config, account_of(keys, SenderRole.SETTLEMENT), findings)
    except FlowkeeperError as error:
        return [bad("guard", str(error), "`keeper guard list` shows the guarded accounts")]


def judge(status: AccountStatus, funding_address: str, *, live: bool) -> Finding:
    """Grade one account. Outside live mode, an account that is unprotected is only a warning."""
    state = status.protection.state
    text = f"{short(status.account.owner)} is {state.value}: {status.protection.reason}"
    if state is ProtectionState.PROTECTED:
        return fine("guard", text)
    remedy = remedy_of(status, funding_address, live=live)
    tolerable = state in _TOLERABLE or (not live and state is ProtectionState.UNPROTECTED)
    return (odd if tolerable else bad)("guard", text, f"{remedy.text} {remedy.command}")
