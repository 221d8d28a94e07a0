"""Derive the guard's agent wallets on Hyperliquid, and check their approvals.

The account's owner must approve an agent wallet, and the approval can expire.
"""

from datetime import UTC, datetime

from keeper.common.hashing import keccak
from keeper.guard.adapters.hyperliquid_users import APPROVAL_S, MISSING_APPROVAL_S, HyperliquidUsers
from keeper.guard.margin.venue import KeyCheck
from keeper.venues.hyperliquid.accounts import parsing
from keeper.venues.hyperliquid.signing import AgentSigner

WARN_MS = 7 * 86_400_000
"""How long before the end of an approval its owner is asked to renew it."""


def derive_agent(operator: bytes, salt: bytes, *, mainnet: bool) -> AgentSigner:
    """Derive an agent wallet from the operator's private key, so that its own is never stored.

    Each wallet has a new salt, because the venue forgets the nonces of an expired wallet, and its
    old actions could be replayed if its address were approved again.
    """
    return AgentSigner(keccak(b"flowkeeper hyperliquid agent" + salt + operator), mainnet=mainnet)


async def check_approval(
    users: HyperliquidUsers, master: str, agent: str, command: str, *, needed: bool
) -> KeyCheck:
    """Check that an address has approved an agent wallet; a fatal finding means that it cannot act.

    Args:
        users: caches the venue's list.
        master: the address that approves.
        agent: the agent wallet's address.
        command: the command that prints an approval.
        needed: do not trust an old answer, and ask even if the rate limit has no headroom.
    """
    expiries_ms: list[int | None] = []
    users.unapproved.discard(master)
    # `APPROVAL_S` and `MISSING_APPROVAL_S` are the cache lifetimes of a present and a missing
    # approval. Addresses without an approval take turns, to stay within the rate limit.
    recheck_s = MISSING_APPROVAL_S * (len(users.unapproved) + 1)
    for max_age_s in (MISSING_APPROVAL_S,) if needed else (APPROVAL_S, recheck_s):
        listed = await users.cached("extraAgents", max_age_s, master, needed=needed)
        if listed is None:
            return KeyCheck("the approval has not been checked yet")
        with parsing():  # turns a malformed answer into a `RemoteFault`
            expiries_ms = [row["validUntil"] for row in listed if row["address"].lower() == agent]
            if expiries_ms:
                users.note_approval(agent)
            if None in expiries_ms:
                return KeyCheck("the agent wallet is approved")
            until_ms = max((int(expiry_ms or 0) for expiry_ms in expiries_ms), default=0)
            if until_ms > users.now_ms():
                day = datetime.fromtimestamp(until_ms // 1000, UTC).date()
                remedy = f"{command} --renew" if until_ms < users.now_ms() + WARN_MS else ""
                return KeyCheck(f"the agent wallet is approved until {day}", remedy)
    users.unapproved.add(master)
    if expiries_ms:
        text = f"the approval of the agent wallet {agent} has expired"
        return KeyCheck(text, f"{command} --renew", fatal=True)
    remedy = f"{command} --renew" if users.was_approved(agent) else command
    return KeyCheck(f"the agent wallet {agent} is not approved", remedy, fatal=True)
