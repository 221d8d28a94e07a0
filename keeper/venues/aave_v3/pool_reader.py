"""Read an Aave v3 pool: prices, interest indexes, risk parameters and borrowers' scaled balances.

The position book is the in-memory table of all borrowers' scaled balances:

    balance key = reserve id << 1 | is debt          column = eMode << 8 | balance key

Collateral that the user has not enabled is left out, and so is a user without debt.

A market is the pool with its reserves, and terms are risk parameters such as liquidation thresholds
and bonuses. A forecast price is one that the oracle is expected to report but has not yet.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from keeper.chain.port import BlockRef
from keeper.chain.port import Call as Read
from keeper.common.abi import calldata, word
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.calls import first_word
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.position_book import PositionBook, TotalDebt, UnitValue
from keeper.venues.pricing import bounded_price
from keeper.venues.tokens import balance_read

RAY, YEAR_S = 10**27, 365 * 86_400
TOLERANCE = 0.001
"""A local health factor that differs from the pool's by more than this share is corrected."""
_CONFIGURATION, _EMODE, _SCALED_BALANCE = (
    keccak(f"{name}(address)".encode())[:4]
    for name in ("getUserConfiguration", "getUserEMode", "scaledBalanceOf")
)
_DEBT_BITS = int("01" * 128, 2)
"""The bits of a user's configuration that mark debts; the bit above each marks collateral."""


@dataclass(frozen=True, slots=True)
class _Indexes:
    """A reserve's configuration word, its debt token, and its (supply, debt) indexes in ray."""

    configuration: int
    debt_token: bytes
    indexes: tuple[int, int]


def _decode_indexes(data: bytes, now_s: int) -> _Indexes:
    """Return the indexes from `getReserveData`, with the interest since their last update."""
    bits, supply, supply_rate, debt, debt_rate, _, updated = (
        first_word(data[at : at + 32]) for at in range(0, 7 * 32, 32)
    )
    elapsed = max(0, now_s - updated)
    supply += supply * supply_rate * elapsed // (YEAR_S * RAY)
    x = debt_rate * elapsed // YEAR_S  # e**x to third order, as in the pool
    debt += debt * (x + x * x // (2 * RAY) + x**3 // (6 * RAY * RAY)) // RAY
    return _Indexes(bits, data[10 * 32 + 12 : 11 * 32], (supply, debt))


def _decode_position(
    user: bytes, balance_keys: Sequence[int], outputs: Sequence[bytes]
) -> list[tuple[int, int]]:
    """Return the book's legs from the outputs of the configuration, the eMode and the balances."""
    if not all(outputs):
        raise ValueError(f"the pool did not return the position of 0x{user.hex()}")
    mode, *amounts = [first_word(output) for output in outputs[1:]] or [0]
    legs = zip(balance_keys, amounts, strict=True)
    return [((mode & 255) << 8 | key, amount) for key, amount in legs if amount]


def _balance_keys(configuration: int) -> Iterator[int]:
    """Yield the balance key of each set bit. In the pool's bit pairs, the low bit means debt."""
    while configuration:
        bit = (configuration & -configuration).bit_length() - 1
        configuration &= configuration - 1
        yield bit ^ 1


class PoolReader:
    """Keeps `state` and `book` of one pool.

    Args:
        market: the pool with its reserves.
        keeper: the account whose funds are read.
        morpho: the address of Morpho Blue, whose flash loans are free, or empty.
    """

    def __init__(self, market: aave_v3.AaveDeployment, keeper: bytes, morpho: bytes) -> None:
        self.state, self.book = PoolState(market), PositionBook()
        self._keeper, self._morpho = keeper, morpho
        self._indexes: dict[int, _Indexes] = {}
        """By reserve id."""
        self._categories: dict[int, aave_v3.EModeCategory] = {}
        self._priced_at: BlockRef | None = None
        self._verified: dict[bytes, tuple[BlockRef, aave_v3.UserAccountData, tuple[Leg, ...]]] = {}
        """By user, the `getUserAccountData` result and exact legs from the last verification."""

    def _modes(self) -> list[int]:
        return sorted({column >> 8 for column in self.book.columns} - {0})

    def price_reads(self) -> list[Read]:
        """Return the reads of `read_prices`."""
        market = self.state.market
        reads = [aave_v3.reserve_data_read(market, reserve.token) for reserve in market.reserves]
        reads += [read for mode in self._modes() for read in aave_v3.category_reads(market, mode)]
        return [*aave_v3.price_reads(market), *reads]

    async def read_debt_totals(self, reader: BlockReader) -> dict[int, int]:
        """Return the scaled supply of each reserve's debt token, by balance key.

        Raises:
            ValueError: a debt token does not respond.
        """
        tokens = {number << 1 | 1: row.debt_token for number, row in self._indexes.items()}
        supplies = await reader(
            [Read(at, calldata("scaledTotalSupply()")) for at in tokens.values()]
        )
        if not all(supplies):
            raise ValueError("a debt token of the pool did not return its total supply")
        return dict(zip(tokens, map(first_word, supplies), strict=True))

    def total_debts(self, totals: Mapping[int, int]) -> dict[int, TotalDebt]:
        """Return the totals of the reserves that have a price, each with the book's sum."""
        sums, debts = self.book.sums(), {}
        for reserve in self.state.market.reserves:
            key, price = reserve.reserve_id << 1 | 1, self.state.prices.get(reserve.asset)
            if price and key in totals:
                known = sum(amount for column, amount in sums.items() if column & 255 == key)
                index = self._indexes[reserve.reserve_id].indexes[1]
                dollars = price * index / (RAY * 10 ** (8 + reserve.decimals))
                debts[key] = TotalDebt(totals[key], known, dollars)
        return debts

    async def read_prices(self, reader: BlockReader) -> None:
        """Read prices, indexes and the eModes in use.

        Raises:
            ValueError: the pool does not respond as a pool.
        """
        market, head = self.state.market, reader.head
        modes, outputs = self._modes(), await reader(self.price_reads())
        count = len(market.reserves)
        if not any(outputs[count : 2 * count]):
            raise ValueError(f"0x{market.pool.hex()} does not answer as an Aave v3 pool")
        indexes = {
            reserve.reserve_id: _decode_indexes(data, head.timestamp)
            for reserve, data in zip(market.reserves, outputs[count:], strict=False)
        }
        if any(
            old.configuration != indexes.get(reserve_id, old).configuration
            for reserve_id, old in self._indexes.items()
        ):
            await self.read_terms(reader)
        rest = iter(outputs[2 * count :])
        self._categories = {
            mode: aave_v3.decode_emode_category(self.state.market, mode, (next(rest), next(rest)))
            for mode in modes
        }
        self._indexes |= indexes
        assets = [reserve.asset for reserve in market.reserves]
        # `bounded_price` decodes an oracle response. A missing or out-of-range price becomes 0.
        prices = dict(zip(assets, map(bounded_price, outputs), strict=False))
        self.state, self._priced_at = replace(self.state, prices=prices), head.ref

    async def read_terms(self, reader: BlockReader) -> None:
        """Read the reserves' parameters and liquidity, own funds, and the flash loans on offer."""
        market = self.state.market
        terms = aave_v3.state_reads(market)
        owners = [self._keeper, *filter(None, [self._morpho])]
        funds = [balance_read(r.token, owner) for owner in owners for r in market.reserves]
        outputs = iter(await reader([*terms, *funds, aave_v3.premium_read(market)]))
        if len(self.state.market.reserves) != len(market.reserves):
            return  # a reserve was listed meanwhile, and `_reload_reserves` reads the terms again
        market = aave_v3.decode_state(market, [next(outputs) for _ in terms], reader.head.timestamp)
        balances = [{r.asset: first_word(next(outputs)) for r in market.reserves} for _ in owners]
        self.state = PoolState(
            market,
            self.state.prices,
            funds=balances[0],
            morpho_liquidity=balances[1] if self._morpho else {},
            premium_ppm=aave_v3.decode_flash_loan_premium(next(outputs)),
        )

    async def _reload_reserves(self, reader: BlockReader) -> None:
        market = self.state.market
        names = [(reserve.asset, reserve.token) for reserve in market.reserves]
        if self._indexes:
            self.state = replace(
                self.state, market=await read_reserves(reader.chain, market, names)
            )
            await self.read_terms(reader)
        await self.read_prices(reader)

    # Positions.

    async def refresh(self, users: Sequence[bytes], reader: BlockReader, *, verify: bool) -> None:
        """Read positions into the book; one round trip unless a user's set of reserves changed.

        Raises:
            ValueError: the pool or one of its tokens does not respond.
        """
        if not self._indexes:
            await self._reload_reserves(reader)
        pool = self.state.market.pool
        cached_keys = {user: [column & 255 for column in self.book.legs(user)] for user in users}
        outputs: dict[Read, bytes] = {}

        async def fetch(reads: Sequence[Read]) -> None:
            missing = [read for read in reads if read not in outputs]
            outputs.update(zip(missing, await reader(missing), strict=True))

        configuration_reads = {user: Read(pool, _CONFIGURATION + word(user)) for user in users}
        prefetch_reads = [
            read for user in users for read in self._position_reads(user, cached_keys[user])
        ]
        checks = {user: self._check_reads(user, cached_keys[user]) for user in users if verify}
        await fetch(
            [
                *configuration_reads.values(),
                *prefetch_reads,
                *(r for reads in checks.values() for r in reads),
            ]
        )
        bits = {user: first_word(outputs[read]) for user, read in configuration_reads.items()}
        balance_keys = {
            user: list(_balance_keys(b)) if b & _DEBT_BITS else [] for user, b in bits.items()
        }
        if any(key >> 1 not in self._indexes for keys in balance_keys.values() for key in keys):
            await self._reload_reserves(reader)
            balance_keys = {
                u: [k for k in keys if k >> 1 in self._indexes] for u, keys in balance_keys.items()
            }
        needed = {user: self._position_reads(user, balance_keys[user]) for user in users}
        await fetch([read for reads in needed.values() for read in reads])
        positions = {
            user: _decode_position(
                user,
                balance_keys[user],
                [outputs[read] for read in (configuration_reads[user], *needed[user])],
            )
            for user in users
        }
        self.book.update(positions, reader.head.ref)
        if verify:
            unchanged = (
                user for user in users if set(balance_keys[user]) == set(cached_keys[user])
            )
            responses = {user: [outputs[read] for read in checks[user]] for user in unchanged}
            self._verify_all(responses, balance_keys, reader.head.ref)

    def _verify_all(
        self, responses: Mapping[bytes, list[bytes]], keys: Mapping[bytes, list[int]], at: BlockRef
    ) -> None:
        """Forget the checks of other blocks, and verify the users whose reads all succeeded."""
        self._verified = {user: row for user, row in self._verified.items() if row[0] == at}
        for user, outputs in responses.items():
            if outputs and all(outputs):
                self._verify(user, keys[user], outputs, at)

    def _position_reads(self, user: bytes, balance_keys: Sequence[int]) -> list[Read]:
        """Return the reads of a user's eMode and of each scaled balance."""
        if not balance_keys or any(key >> 1 not in self._indexes for key in balance_keys):
            return []
        market, argument = self.state.market, word(user)
        a_tokens = {reserve.reserve_id: reserve.a_token for reserve in market.reserves}
        tokens = [
            self._indexes[k >> 1].debt_token if k & 1 else a_tokens[k >> 1] for k in balance_keys
        ]
        balances = [Read(token, _SCALED_BALANCE + argument) for token in tokens]
        return [Read(market.pool, _EMODE + argument), *balances]

    def _used_reserves(self, balance_keys: Sequence[int]) -> aave_v3.AaveDeployment:
        # `with_reserves` keeps only the reserves in a bitmap of reserve ids.
        return self.state.market.with_reserves(sum({1 << (key >> 1) for key in balance_keys}))

    def _check_reads(self, user: bytes, balance_keys: Sequence[int]) -> list[Read]:
        if not balance_keys:
            return []
        used_reserves = self._used_reserves(balance_keys)
        return [
            aave_v3.account_data_read(used_reserves, user),
            *aave_v3.account_reads(used_reserves, user),
        ]

    def _verify(
        self, user: bytes, balance_keys: Sequence[int], responses: Sequence[bytes], at: BlockRef
    ) -> None:
        """Store the pool's account data, and correct a local health factor that differs from it.

        Forks of Aave can differ from the local formula, for example by stable-rate debt.
        """
        account_data = aave_v3.decode_account_data(responses[0])
        legs = aave_v3.decode_legs(self._used_reserves(balance_keys), responses[1:])
        self._verified.pop(user, None)
        local = self.borrower(user, self.state)
        self._verified[user] = at, account_data, tuple(sorted(legs, key=lambda leg: leg.key))
        if local is None or at != self._priced_at or local.account_data.debt < 10**8:
            return  # below a dollar, rounding alone exceeds the tolerance
        local_health_ppm, row = local.account_data.health_ppm, self.book.row(user)
        if local_health_ppm and not math.isclose(
            local_health_ppm, account_data.health_ppm, rel_tol=TOLERANCE
        ):
            self.book.corrections[row] = account_data.health_ppm / local_health_ppm
        else:
            self.book.corrections.pop(row, None)

    def borrower(self, user: bytes, state: PoolState) -> Borrower | None:
        """Return a user's position, with the pool's account data if that is of this block.

        It is None if the user has no debt, or an asset of the position has no price.
        """
        market, stored = state.market, self.book.legs(user)
        reserves = {reserve.reserve_id: reserve for reserve in market.reserves}
        mode, legs = next(iter(stored), 0) >> 8, []
        for column, scaled in stored.items():
            reserve = reserves.get((column & 255) >> 1)
            if reserve is None or not state.prices.get(reserve.asset):
                return None
            amount = scaled * self._indexes[reserve.reserve_id].indexes[column & 1]
            kind, size = (LegKind.COLLATERAL, amount // RAY)
            if column & 1:
                kind, size = LegKind.DEBT, ceil_div(amount, RAY)
            legs.append(Leg(market.chain, market.pool, reserve.asset, kind, size))
        if not legs or (mode and mode not in self._categories):
            return None
        at, account_data, exact = self._verified.get(user, (None, None, ()))
        if at != self._priced_at or state.has_forecast_prices:
            account_data, exact = None, tuple(sorted(legs, key=lambda leg: leg.key))
        terms = aave_v3.thresholds_and_bonuses(market, exact, self._categories.get(mode))
        return Borrower(user, account_data or state.account_data(exact, terms), exact, terms)

    def unit_values(self, state: PoolState) -> dict[int, UnitValue]:
        """Return the value of one scaled unit of each column."""
        reserves = {reserve.reserve_id: reserve for reserve in state.market.reserves}
        values = {}
        for column in self.book.columns:
            mode, reserve = column >> 8, reserves.get((column & 255) >> 1)
            price = state.prices.get(reserve.asset) if reserve else None
            if reserve is None or not price or (mode and mode not in self._categories):
                continue
            index = self._indexes[reserve.reserve_id].indexes[column & 1]
            terms: aave_v3.AaveReserve | aave_v3.EModeCategory = reserve
            if mode and self._categories[mode].collateral >> reserve.reserve_id & 1:
                terms = self._categories[mode]
            bonus = terms.bonus_ppm * (PPM - reserve.fee_ppm) / PPM**2
            dollars = price * index / (RAY * 10 ** (8 + reserve.decimals))
            values[column] = UnitValue(dollars, terms.threshold_ppm / PPM, bonus)
        return values

    async def read_sources(self, reader: BlockReader) -> list[bytes]:
        """Return the contract that the oracle asks for each reserve's price."""
        market = self.state.market
        reads = [aave_v3.source_read(market.oracle, reserve.token) for reserve in market.reserves]
        return [data[12:32] or bytes(20) for data in await reader(reads)]
