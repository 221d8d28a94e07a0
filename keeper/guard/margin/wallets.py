"""Read the coins that the owners of legs hold in their own wallets, for the net delta.

A wallet is read on each of the keeper's chains: its native coin, and the tokens that a loan leg has
had as collateral there. It is read rarely, except while an order may depend on it.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal

import trio

from keeper.chain.port import Call, Chain
from keeper.chain.reads import read
from keeper.common.abi import balance_of
from keeper.common.errors import RemoteFault
from keeper.common.formatting import CHAINS, chain_name, short
from keeper.common.schedule import Schedule
from keeper.common.units import ChainId
from keeper.guard.margin.groups import HedgeGroup
from keeper.guard.margin.rule import RECENT_S
from keeper.guard.margin.store import MarginStore
from keeper.guard.port import AccountState
from keeper.venues.loans.liquidation_price import price_group
from keeper.venues.loans.position import Position
from keeper.venues.margin_account import ZERO, MarginHolding
from keeper.venues.underlyings import underlying_of

IDLE_S, OPEN_S, TIMEOUT_S = 600, 10, 10
Tokens = dict[str, tuple[str, int]]
"""By a token's address in hex, its symbol and its decimals."""


class WalletWatch:
    """The owners' wallets. `coins` has the last reading of each, by its name."""

    def __init__(
        self, store: MarginStore, chains: Mapping[ChainId, Chain], clock: Callable[[], float]
    ) -> None:
        self._store, self._chains, self._clock = store, chains, clock
        self.coins: dict[str, tuple[MarginHolding, ...]] = {}
        self._wallets: dict[str, tuple[bytes, ChainId]] = {}
        self._tokens: dict[ChainId, Tokens] = {}
        self._reads: defaultdict[str, Schedule] = defaultdict(Schedule)
        self._records: list[tuple[bytes, Decimal | None]] = []
        self._changes, self._is_open = frozenset[int](), False
        """The times of the owners' last changes of the groups."""
        self._read_after: dict[str, frozenset[int]] = {}
        """By wallet, the changes that were known when its last successful read began."""

    @property
    def unread(self) -> list[str]:
        """The wallets that were not read since the owner's last change of a group."""
        read = {name for name, changes in self._read_after.items() if changes >= self._changes}
        return [name for name in self._wallets if name not in read]

    def watch(
        self,
        groups: Sequence[HedgeGroup],
        owners: Mapping[bytes, bytes],
        states: Mapping[bytes, AccountState],
    ) -> None:
        """Choose the wallets for some groups. `owners` and `states` are by account key."""
        self._is_open = any(
            self._clock() < group.changed_s + (group.grace_s or 0) + RECENT_S for group in groups
        )
        if (records := [(group.id, group.coins) for group in groups]) != self._records:
            self._records, self._reads = records, defaultdict(Schedule)
        self._changes = frozenset(group.changed_s for group in groups if group.changed_s)
        keys = {leg.account for group in groups for leg in group.legs} & owners.keys()
        assets = {price_group(group.underlying) for group in groups}
        for state in map(states.get, keys):
            if isinstance(state, Position):
                self._learn(state, assets)
        self._wallets = {
            f"the wallet {short(owners[key])} on {chain_name(chain)}": (owners[key], chain)
            for chain in self._chains
            if keys and (self._tokens_on(chain) or CHAINS.get(chain, ("", ""))[1] in assets)
            for key in keys
        }
        self.coins = {name: coins for name, coins in self.coins.items() if name in self._wallets}

    def _tokens_on(self, chain: ChainId) -> Tokens:
        if chain not in self._tokens:
            stored = self._store.cached_response(f"wallet tokens {chain}")
            self._tokens[chain] = stored[1] if stored else {}
        return self._tokens[chain]

    def _learn(self, loan: Position, assets: set[str]) -> None:
        """Store a loan's collateral tokens, because a loan does not list those that have left."""
        tokens = self._tokens_on(loan.chain)
        for part in loan.collaterals:
            if part.token.hex() not in tokens and price_group(part.symbol) in assets:
                tokens[part.token.hex()] = part.symbol, part.decimals
                self._store.cache_response(f"wallet tokens {loan.chain}", self._clock(), tokens)
                self._reads.clear()
                self._read_after.clear()

    async def _read(self, name: str, owner: bytes, chain: ChainId) -> None:
        tokens, changes = dict(self._tokens_on(chain)), self._changes
        calls = [Call(bytes.fromhex(token), balance_of(owner)) for token in tokens]
        try:
            with trio.fail_after(TIMEOUT_S):
                reading = await read(self._chains[chain], calls, balances=[owner])
        except RemoteFault, trio.TooSlowError:
            return
        if reading.age.stale or not all(one.ok and one.output for one in reading.results):
            return
        amounts = [int.from_bytes(result.output[:32], "big") for result in reading.results]
        native = CHAINS.get(chain, ("", ""))[1], 18
        rows = zip((native, *tokens.values()), (reading.balances[0], *amounts), strict=True)
        self.coins[name] = tuple(
            MarginHolding(
                symbol, underlying_of(symbol)[0], Decimal(amount).scaleb(-decimals), ZERO, "spot"
            )
            for (symbol, decimals), amount in rows
        )
        if tokens.keys() == self._tokens_on(chain).keys():
            self._read_after[name] = changes

    async def refresh(self) -> None:
        """Read the wallets that are due."""
        unread = self.unread
        async with trio.open_nursery() as nursery:
            for name, (owner, chain) in self._wallets.items():
                interval_s = OPEN_S if self._is_open or name in unread else IDLE_S
                if self._reads[name].start_if_due(interval_s):
                    nursery.start_soon(self._read, name, owner, chain)

    async def run(self) -> None:
        """Keep the wallets current, until cancelled."""
        while True:
            await self.refresh()
            await trio.sleep(1)
