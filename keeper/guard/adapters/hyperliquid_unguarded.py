"""Read, now and then, what a hedged address on Hyperliquid holds outside its guarded accounts.

Those holdings count in the owner's net delta. They are the positions on dexes that share no margin
with a guarded account, and spot coins.
"""

from collections.abc import Iterable
from dataclasses import replace
from decimal import Decimal
from functools import partial

from keeper.common.observed import Observed
from keeper.common.schedule import Backoff
from keeper.guard.adapters.hyperliquid_users import MARKETS_S, HyperliquidUsers
from keeper.venues.hyperliquid import accounts
from keeper.venues.hyperliquid.accounts import SPOT, parsing
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.margin_account import MarginAccount
from keeper.venues.renewals import WAIT_S

INTERVAL_S, CHANGED_S = 120, 20
"""The time between two reads, and the shortest one after a guarded holding has changed."""


def _sizes(listed: Iterable[MarginAccount]) -> dict[str, Decimal]:
    return {held.symbol: held.size for account in listed for held in account.holdings}


class UnguardedAccounts:
    """By address, the accounts that its regular reading leaves out."""

    def __init__(self, client: HyperliquidClient, users: HyperliquidUsers, venue: str) -> None:
        self._client, self._users, self._venue = client, users, venue
        self._found: dict[str, Observed[tuple[object, list[MarginAccount]]]] = {}
        """What the regular reading covered at the last read, and the other accounts."""
        self._sizes: dict[str, dict[str, Decimal]] = {}
        """The guarded sizes at the last request."""

    def _coverage(self, user: str) -> object:
        known = self._users.users[user]
        return known.state.mode, set(known.state.dexes), SPOT in known.accounts

    def of(self, user: str) -> list[MarginAccount]:
        """Return an address's other accounts, unless its regular reading may include them."""
        coverage, found = (user in self._found and self._found[user].value) or (None, [])
        return found if coverage == self._coverage(user) else []

    async def renew(self, user: str) -> None:
        """Start a read that is due, if the rate limit has headroom. A failure keeps the last."""
        if user not in self._found:
            self._found[user] = Observed(
                partial(self._read, user), retry=Backoff(CHANGED_S, INTERVAL_S)
            )
        found, sizes = self._found[user], _sizes(self._users.users[user].accounts.values())
        is_known = found.value is not None and found.value[0] == self._coverage(user)
        every_s = INTERVAL_S if is_known and sizes == self._sizes[user] else CHANGED_S
        if self._client.has_headroom("spotMeta"):
            # Only the first reading waits, because it records the holdings outside each group.
            await self._users.renewals.refresh(found, every_s, wait_s=0, first_wait_s=WAIT_S)

    async def _read(self, user: str) -> tuple[object, list[MarginAccount]]:
        self._sizes[user] = _sizes(self._users.users[user].accounts.values())
        known = self._users.users[user]
        markets = self._users.markets
        coverage = self._coverage(user)
        dexes = [dex for dex in markets.collateral if dex not in known.state.dexes]
        with parsing():
            state = await accounts.read_user(self._client, user, known.state.mode, dexes, spot=True)
            found = accounts.margin_accounts(self._venue, state, markets)
            coins = accounts.spot_account(self._venue, state, markets).holdings
            if SPOT not in known.accounts and any(coin.underlying for coin in coins):
                meta = await self._users.cached("spotMeta", MARKETS_S)
                prices = accounts.spot_prices(meta, await self._client.info("allMids"))
                state = replace(state, prices=prices)
                found.append(accounts.spot_account(self._venue, state, markets))
            return coverage, found
