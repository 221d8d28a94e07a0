"""Move prices on the forks: at the venues' oracles, and in the Uniswap v3 pools that swaps use.

No feed is replaced, because other oracles may read it in other ways. An AaveOracle is pointed to a
new source instead. A pool keeps its present liquidity at the new price, because a real swap of that
size would read hundreds of ticks from the user's endpoint.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from fractions import Fraction
from itertools import combinations
from math import floor, isqrt, log

from keeper.bridges import known
from keeper.chain.rpc import Request
from keeper.common.abi import word
from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.devnet.drill.forks import constant_code
from keeper.devnet.drill.guard.crash import Crash
from keeper.devnet.drill.guard.fork import KeylessFork, code_change, slot_change
from keeper.venues.swaps.uniswap_v3 import FEES
from keeper.venues.tokens import decode_symbol

_SOURCE_SLOTS = 4
"""AaveOracle has its sources in the mapping at slot 0. A fork of it may declare an owner first."""
_PRICE_BITS, _TICK_BITS = 160, 24
"""The first two fields in slot 0 of a pool."""


@dataclass(frozen=True, slots=True)
class _MovedPrice:
    """The price of the token `base` in the token `unit` (dollars if empty), and how to scale it."""

    base: str
    unit: str
    changes: Callable[[Fraction], list[Request]]


class ForkPrices:
    """The prices that a crash moves. Add them all before the first `move`."""

    def __init__(self, forks: Mapping[ChainId, KeylessFork], crash: Crash) -> None:
        self._forks, self._crash = forks, crash
        self._quotes: dict[ChainId, list[_MovedPrice]] = defaultdict(list)

    async def move(self, fall_ppm: int) -> None:
        """Set all prices to those at a point of the crash."""
        for chain, quotes in self._quotes.items():
            changes: list[Request] = []
            for quote in quotes:
                base, unit = (self._crash.factor(one, fall_ppm) for one in (quote.base, quote.unit))
                changes += quote.changes(base / unit)
            await self._forks[chain].mine(changes)

    async def add_oracle(self, chain: ChainId, oracle: bytes, tokens: Iterable[bytes]) -> None:
        """Add the dollar prices of some tokens at an AaveOracle."""
        fork = self._forks[chain]
        for token in tokens:
            symbol = await symbol_of(fork, token)
            if self._crash.separates(symbol, "") and (
                price := await fork.number(oracle, "getAssetPrice(address)", token)
            ):
                source = keccak(oracle + token)[12:]
                slot = await _source_slot(fork, oracle, token)
                changes = _constant(
                    source, price, slot_change(oracle, slot, int.from_bytes(source))
                )
                self._quotes[chain].append(_MovedPrice(symbol, "", changes))

    async def add_market(self, chain: ChainId, blue: bytes, market_id: bytes) -> None:
        """Add the oracle of a market of Morpho Blue."""
        fork = self._forks[chain]
        params = await fork.view(blue, "idToMarketParams(bytes32)", market_id)
        loan, collateral, oracle = (params[at + 12 : at + 32] for at in (0, 32, 64))
        symbols = await symbol_of(fork, collateral), await symbol_of(fork, loan)
        price = await fork.number(oracle, "price()")
        self._quotes[chain].append(_MovedPrice(*symbols, _constant(oracle, price)))

    async def add_pools(self, chain: ChainId, router: bytes, tokens: Collection[bytes]) -> None:
        """Add the pools between some tokens and the tokens that their swaps may pass through."""
        fork = self._forks[chain]
        factory, wrapped = [(await fork.view(router, one))[12:] for one in ("factory()", "WETH9()")]
        every = sorted(filter(None, {*tokens, wrapped, known.tokens(chain).get("USDC")}))
        symbols = {token: await symbol_of(fork, token) for token in every if factory}
        for first, second in combinations(symbols, 2):
            for fee in FEES if self._crash.separates(symbols[first], symbols[second]) else ():
                pool = await fork.view(
                    factory, "getPool(address,address,uint24)", first, second, fee
                )
                if any(pool) and (slot := await fork.slot(pool[12:], 0)):
                    changes = _pool_price(pool[12:], slot)
                    self._quotes[chain].append(
                        _MovedPrice(symbols[first], symbols[second], changes)
                    )


async def symbol_of(fork: KeylessFork, token: bytes) -> str:
    """Return a token's symbol."""
    return known.token_symbol(fork.chain, token) or decode_symbol(
        await fork.view(token, "symbol()")
    )


async def _source_slot(fork: KeylessFork, oracle: bytes, token: bytes) -> int:
    source = await fork.number(oracle, "getSourceOfAsset(address)", token)
    for mapping in range(_SOURCE_SLOTS):
        slot = int.from_bytes(keccak(word(token) + mapping.to_bytes(32)))
        if await fork.slot(oracle, slot) == source:
            return slot
    raise LocalError(
        f"the rehearsal cannot change the prices of 0x{oracle.hex()}, which is no AaveOracle",
        where=fork.name,
    )


def _constant(contract: bytes, price: int, *more: Request) -> Callable[[Fraction], list[Request]]:
    return lambda factor: [code_change(contract, constant_code(floor(price * factor))), *more]


def _pool_price(pool: bytes, slot: int) -> Callable[[Fraction], list[Request]]:
    rest, start = slot >> (_PRICE_BITS + _TICK_BITS), slot % 2**_PRICE_BITS

    def changes(factor: Fraction) -> list[Request]:
        root = min(isqrt(floor(start**2 * factor)), 2**_PRICE_BITS - 1)
        tick = floor(2 * log(root / 2**96, 1.0001)) % 2**_TICK_BITS
        return [slot_change(pool, 0, (rest << _TICK_BITS | tick) << _PRICE_BITS | root)]

    return changes
