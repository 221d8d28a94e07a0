"""Read guarded addresses on Hyperliquid within its rate limit, and keep what rarely changes.

Each request has a weight, and the limit is 1,200 per minute. Account states take 600: 15 reads of
weight 2 every 3 seconds. The rest is for account modes, approvals, markets, the keeper's own
balance, look-ups and actions. Of the dexes that share an account's margin, those without a position
take turns in one read, so their number does not matter.
Answers that rarely change are cached in `guard.db`, because commands share the IP address, and
would otherwise use up the running keeper's limit.

An address's mode determines which positions share margin (`keeper.venues.hyperliquid.accounts`). An
approval lets the keeper's agent wallet, a delegated trading key, act for the address. Outside
`STANDARD_MODES`, its equity is in its spot balances, which take one more read. `parsing()` turns a
malformed answer into a `RemoteFault`.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Any

import trio

from keeper.chain.concurrent import gather
from keeper.common.errors import RemoteFault
from keeper.common.observed import Observed
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK, NEVER, Instant
from keeper.guard.margin.store import MarginStore
from keeper.venues.hyperliquid import accounts
from keeper.venues.hyperliquid.accounts import PORTFOLIO, SPOT, STANDARD_MODES, UserState, parsing
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.hyperliquid.markets import (
    USDC,
    HyperliquidMarket,
    PerpMarkets,
    dex_of,
    markets_of,
    spot_markets_of,
)
from keeper.venues.margin_account import MarginAccount, decimal_of
from keeper.venues.renewals import Renewals

POLL_S, MAX_READS = 3.0, 15
MODE_S, APPROVAL_S, MARKETS_S = 300, 300, 900
"""How long each kind of answer is cached."""
RECHECK_S = 20
"""How soon the mode is read again if an account is unsupported, or if our liquidation price differs
from the venue's."""
FROZEN_S, BEHIND_MS = 10, 2_000
"""A state is an old answer if its time has not advanced for the first, or has gone back by the
second."""
IDLE_DEX_S = 2
"""How long a reading waits for a dex that had no position."""
MISSING_APPROVAL_S = 5
"""How often a missing approval is requested. Several take turns, within 240 weight a minute."""


@dataclass(slots=True)
class HyperliquidUser:
    """One address at its last reading."""

    state: UserState
    accounts: dict[str, MarginAccount]


class HyperliquidUsers:
    """Reads and caches addresses. `scope` separates its cached answers from those of other URLs."""

    def __init__(
        self,
        client: HyperliquidClient,
        venue: str,
        clock: Callable[[], float],
        store: MarginStore,
        scope: str,
    ) -> None:
        self._store, self._scope = store, scope
        self._client, self._venue, self._clock = client, venue, clock
        self._answers: dict[tuple[str, str], Observed[Any]] = {}
        self.renewals = Renewals()
        self._metas: Any = None
        self.markets = PerpMarkets({}, {})
        self.users: dict[str, HyperliquidUser] = {}
        self.unapproved: set[str] = set()
        """The addresses that had not approved their agent wallet at the last check."""
        self.time_ms = 0
        """The venue's time at the last reading."""
        self._advanced_at = NEVER
        """When the first answer with that time arrived."""
        self._holds_coins: set[str] = set()
        """The addresses whose spot balances are guarded or are collateral."""
        self._turns: dict[str, int] = {}

    def now_ms(self) -> int:
        """Estimate the venue's current time."""
        if not self.time_ms:
            return int(self._clock() * 1000)
        return self.time_ms + int(CLOCK.age_s(self._advanced_at) * 1000)

    async def cached(
        self, kind: str, max_age_s: float, user: str = "", *, needed: bool = True
    ) -> Any:
        """Return an answer that rarely changes. It is renewed when the rate limit has headroom."""
        if (kind, user) not in self._answers:
            self._answers[kind, user] = Observed(partial(self._ask, kind, user))
        answer = self._answers[kind, user]
        if answer.value is None:
            stored, age_s = self._store.recall(f"{self._scope} {kind} {user}", self._clock())
            if stored is not None and age_s < max_age_s:
                answer.restore(stored, age_s)
            elif needed:
                return await answer.read()
        if self._client.has_headroom(kind):
            await self.renewals.refresh(answer, max_age_s)
        return answer.value

    async def _ask(self, kind: str, user: str) -> Any:
        answer = await self._client.info(kind, **({"user": user} if user else {}))
        if not answer and (kind != "extraAgents" or answer is None):
            raise RemoteFault(self._venue, Reason.MALFORMED, f"{kind} has an empty answer")
        self._store.cache_response(f"{self._scope} {kind} {user}", self._clock(), answer)
        return answer

    def was_approved(self, agent: str) -> bool:
        """Return whether the venue has ever listed an agent wallet. Its address is then used up."""
        return self._store.cached_response(f"approved {agent}") is not None

    def note_approval(self, agent: str) -> None:
        """Remember that the venue lists an agent wallet."""
        if not self.was_approved(agent):
            self._store.cache_response(f"approved {agent}", self._clock(), None)

    def forget(self, kind: str, user: str) -> None:
        """Let the next reading of any process ask again."""
        self._answers.pop((kind, user), None)
        self._store.cache_response(f"{self._scope} {kind} {user}", 0, None)

    async def load_markets(self) -> None:
        """Bring `markets` up to date."""
        unlisted = any(
            holding.kind == "perp" and holding.symbol not in self.markets.by_coin
            for user in self.users.values()
            for account in user.accounts.values()
            for holding in account.holdings
        )
        metas = await self.cached("allPerpMetas", RECHECK_S if unlisted else MARKETS_S)
        if metas is not self._metas:
            with parsing():
                self.markets, self._metas = markets_of(metas), metas

    async def usdc(self) -> str:
        """Return USDC as transfers name it."""
        meta = await self.cached("spotMeta", float("inf"))
        with parsing():
            (token,) = (row for row in meta["tokens"] if row["index"] == USDC)
            return f"{token['name']}:{token['tokenId']}"

    async def spot_market(self, user: str, coin: str) -> HyperliquidMarket:
        """Return the market in which an address's coin is sold for USDC.

        Raises:
            ValueError: there is none.
        """
        meta = await self.cached("spotMeta", MARKETS_S)
        with parsing():
            tokens = {
                row["coin"]: row.get("token") for row in self.users[user].state.spot["balances"]
            }
            market = spot_markets_of(meta).get(tokens[coin])
        if market is None:
            raise ValueError(f"{coin} has no market against USDC")
        return market

    async def reads_for(self, user: str, names: Sequence[str]) -> tuple[str, list[str], int]:
        """Return an address's mode, the dexes to read for some of its accounts, and the reads.

        A dex is read once when it is new, which is not counted. `read` adds an idle dex's turn.
        """
        previous = self.users.get(user)
        doubtful = previous is not None and any(
            account.mismatch or account.unsupported for account in previous.accounts.values()
        )
        mode = await self.cached("userAbstraction", RECHECK_S if doubtful else MODE_S, user)
        if not isinstance(mode, str):
            self.forget("userAbstraction", user)
            raise RemoteFault(self._venue, Reason.MALFORMED, "the account's mode is not a name")
        own = [dex for dex in dict.fromkeys(map(dex_of, names)) if dex in self.markets.collateral]
        sharing = self._sharing(own, mode)
        known = previous.state.dexes if previous else {}
        polled = [dex for dex in sharing if dex in own or known.get(dex, {}).get("assetPositions")]
        idle = [dex for dex in sharing if dex not in polled]
        count = len(polled) + bool(idle)
        dexes = polled + [dex for dex in idle if dex not in known]
        if mode == PORTFOLIO or SPOT in names:  # the balances and their prices take two reads
            self._holds_coins.add(user)
            return mode, dexes, count + 2
        self._holds_coins.discard(user)
        return mode, dexes, count + (mode not in STANDARD_MODES)

    def _sharing(self, dexes: Iterable[str], mode: str) -> list[str]:
        """Return the dexes that share margin with one of some dexes."""
        groups = (accounts.dexes_sharing(dex, mode, self.markets) for dex in dexes)
        return list(dict.fromkeys(chain.from_iterable(groups)))

    async def read(self, user: str, mode: str, dexes: Sequence[str]) -> HyperliquidUser:
        """Read an address."""
        coins = user in self._holds_coins
        spot = coins or mode not in STANDARD_MODES

        async def read_state() -> tuple[UserState, Instant]:
            """A time later than the state's arrival would make every order expire earlier."""
            answer = await accounts.read_user(self._client, user, mode, dexes, spot=spot)
            return answer, CLOCK.now()

        known = self.users[user].state.dexes if user in self.users else {}
        idle = {dex: known[dex] for dex in self._sharing(dexes, mode) if dex not in dexes}

        async def read_idle_dex() -> None:
            """Its failure stops no reading, because it had no position."""
            if idle:
                self._turns[user] = turn = self._turns.get(user, -1) + 1
                dex = list(idle)[turn % len(idle)]
                with trio.move_on_after(IDLE_DEX_S), suppress(RemoteFault), parsing():
                    answer = await self._client.info("clearinghouseState", user=user, dex=dex)
                    _checked_time(answer)
                    idle[dex] = answer

        reads: list[Any] = [read_state, read_idle_dex]
        if coins:
            reads += (
                partial(self.cached, "spotMeta", MARKETS_S),
                partial(self._client.info, "allMids"),
            )
        answers: list[Any] = await gather(reads)
        state, arrived_at = answers[0]
        with parsing():
            times = [_checked_time(dex_state) for dex_state in state.dexes.values()]
        state = replace(state, dexes={**state.dexes, **idle})
        if coins:
            _, _, meta, mids = answers
            with parsing():
                prices = accounts.spot_prices(meta, dict(mids.items()))
                lots = {token: market.lot for token, market in spot_markets_of(meta).items()}
            state = replace(state, prices=prices, lots=lots)
        with parsing():
            margins = accounts.margin_accounts(self._venue, state, self.markets)
            margins += [accounts.spot_account(self._venue, state, self.markets)] if coins else []
            by_name = {account.name: account for account in margins}
        if times and max(times) > self.time_ms:
            self.time_ms, self._advanced_at = max(times), arrived_at
        elif times and (
            CLOCK.age_s(self._advanced_at) > FROZEN_S or max(times) < self.time_ms - BEHIND_MS
        ):
            raise RemoteFault(self._venue, Reason.MALFORMED, "its answers are outdated")
        current = self.users[user] = HyperliquidUser(state, by_name)
        return current


def _checked_time(dex_state: Any) -> int:
    """Return the time of a dex's state.

    Raises:
        ValueError: its list of positions is incomplete.
    """
    if not dex_state["assetPositions"] and decimal_of(dex_state["marginSummary"]["totalNtlPos"]):
        raise ValueError("the totals show a position that the list lacks")
    return int(dex_state["time"])
