"""Read and repay loans in an Aave v3 pool for the guard (a `LendingMarket`).

A reading has two views per account, its totals and the reserves that it uses, and a few per reserve
in use. The tokens that an account holds are cached. They are loaded again every hour, and as soon
as they disagree with either view. The totals include the average liquidation threshold, which shows
a change of the account's eMode or of a reserve's terms.

A `BridgeCall` is any unsigned transaction. With `below_ppm`, a helper contract repays only while
the health factor is below that value.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import reduce
from itertools import islice
from operator import or_
from typing import Any

import structlog
import trio

from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Call, Chain, Log
from keeper.common.abi import calldata, decode_output, word
from keeper.common.errors import RemoteFault
from keeper.common.legs import LegKind
from keeper.common.units import NO_DEBT, PPM, USD, symbol_text
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3 import events
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.loans import repay_helper
from keeper.venues.loans.market import LendingProtocol, Survey, read_outputs
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.swaps.uniswap_v3 import Dex
from keeper.venues.tokens import balance_read, decode_symbol, price_read, symbol_read

log = structlog.get_logger(__name__)

CACHE_S = 3_600
"""The lifetime of cached holdings."""
RELOAD_TIMEOUT_S, RELOAD_RETRY_S = 8.0, 60
"""How long a reading waits for the reload of a usable cache, and when a failed one is repeated."""
TOLERANCE_DIVISOR = 2_000
"""Cached holdings may differ from the pool's totals by one part in this many, for interest."""
QUICK_RELOADS = 3
"""After this many mismatches in a row, holdings are loaded again at doubling intervals. A node that
lags may have answered, but in a fork with another base currency they never add up."""
VARIABLE_RATE_MODE = 2


@dataclass(frozen=True, slots=True)
class _Holdings:
    """The debts (asset, amount, shares) and collateral (asset, amount, threshold, bonus).

    `reserve_ids` is a bitmap of the reserves in use, and `configuration` the output of
    `getUserConfiguration` that it comes from. `enabled` are all assets that are enabled as
    collateral, also those without a threshold. `emode` is the id of the account's `category`.
    """

    reserve_ids: int = 0
    configuration: bytes = b""
    debts: tuple[tuple[bytes, int, int], ...] = ()
    collaterals: tuple[tuple[bytes, int, int, int], ...] = ()
    enabled: tuple[bytes, ...] = ()
    emode: int = 0
    category: aave_v3.EModeCategory | None = None
    error: str = ""


class AaveMarket:
    """One Aave v3 pool.

    Args:
        chain: the chain of the pool.
        deployment: its contracts.
        tokens: (32-byte symbol, address) of the reserves that the operator named.
        native_asset: the symbol of the reserve that prices the chain's native token.
        dex: the Uniswap deployment where its collateral can be sold.
        routes: the table of optional sale routes.
        morpho: Morpho Blue, whose flash loans are free, or empty.
    """

    liquidation_topic = aave_v3.LIQUIDATION_CALL
    debt_topics = aave_v3.BORROW_TOPIC, events.REPAY_TOPIC, aave_v3.LIQUIDATION_CALL

    def __init__(
        self,
        chain: Chain,
        deployment: aave_v3.AaveDeployment,
        tokens: Sequence[tuple[bytes, bytes]],
        native_asset: bytes,
        dex: Dex | None = None,
        routes: Mapping[str, Any] | None = None,
        morpho: bytes = b"",
    ) -> None:
        self.chain, self.contract, self.dex, self.native_price = chain, deployment.pool, dex, 0
        self.routes, self.morpho = routes or {}, morpho
        self._all_reserves = self._used_reserves = deployment
        self._tokens, self._native_asset = tokens, native_asset
        self._reserves_loaded_s: int | None = None
        self._holdings: dict[bytes, _Holdings] = {}
        self._account_reads: dict[bytes, tuple[Call, Call]] = {}
        self._emodes: list[int] = []
        self._outdated: set[bytes] = set()
        self._mismatches: dict[bytes, int] = {}
        self._matched: set[bytes] = set()
        """The owners whose holdings have added up to the pool's totals since the hourly reload."""

    def cash_reads(self, token: bytes) -> list[Call]:
        """Return the reads whose lowest answer the pool can lend. The first needs Aave 3.1."""
        reserves = (reserve for reserve in self._all_reserves.reserves if reserve.token == token)
        return [
            Call(self.contract, calldata("getVirtualUnderlyingBalance(address)", token)),
            *(balance_read(token, reserve.a_token) for reserve in reserves),
        ]

    def supply_reads(self, token: bytes) -> list[Call]:
        """Return the reads whose outputs `supply_room` needs."""
        pool = self._all_reserves
        reserves = (reserve for reserve in pool.reserves if reserve.token == token)
        totals = [Call(reserve.a_token, calldata("totalSupply()")) for reserve in reserves]
        return totals and [aave_v3.reserve_data_read(pool, token), totals[0]]

    def supply_room(self, token: bytes, outputs: Mapping[Call, bytes]) -> tuple[int, str] | None:
        """Return the units of a token that the pool accepts, and why; None if no limit is known."""
        try:
            data, total = (outputs.get(call, b"") for call in self.supply_reads(token))
            return aave_v3.supply_room(data, aave_v3.first_word(total))
        except ValueError:
            return None

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        """Load the reserves and the holdings that are missing or outdated.

        If the hourly reload fails, the caches stay in use, because every reading checks them.
        """
        if self._reserves_loaded_s is None:  # the first reserves stay if the holdings fail
            self._all_reserves = await read_reserves(self.chain, self._all_reserves, self._tokens)
            self._reserves_loaded_s = now_s
            await self._update(owners, now_s, expired=False)
            return True
        due = [owner for owner in owners if owner not in self._holdings or owner in self._outdated]
        if abs(now_s - self._reserves_loaded_s) >= CACHE_S:
            self._reserves_loaded_s, cause = now_s - CACHE_S + RELOAD_RETRY_S, "it took too long"
            try:
                with trio.move_on_after(math.inf if due else RELOAD_TIMEOUT_S):
                    await self._update(owners, now_s, expired=True)
                    return True
            except (RemoteFault, ValueError) as error:
                cause = str(error)
            log.warning("guard_reserves_not_reloaded", chain=self.chain.id, error=cause)
        if due:
            await self._update(due, now_s, expired=False)
        return bool(due)

    async def _update(self, due: Sequence[bytes], now_s: int, *, expired: bool) -> None:
        """Change the caches only after the last request, so a failure leaves them consistent."""
        pool = (
            await read_reserves(self.chain, self._all_reserves, self._tokens)
            if expired
            else self._all_reserves
        )
        loaded = await self._load(pool, due)
        if expired:
            self._all_reserves, self._reserves_loaded_s = pool, now_s
            self._holdings, self._account_reads, self._mismatches = {}, {}, {}
            self._matched.clear()
        self._holdings.update(zip(due, loaded, strict=True))
        self._outdated.difference_update(due)
        reserve_ids = sum(
            1 << reserve.reserve_id
            for reserve in self._all_reserves.reserves
            if reserve.asset == self._native_asset
        )
        for holdings in self._holdings.values():
            reserve_ids |= holdings.reserve_ids
        self._used_reserves = self._all_reserves.with_reserves(reserve_ids)
        self._emodes = sorted({holdings.emode for holdings in self._holdings.values()} - {0})
        for owner in due:
            self._account_reads[owner] = (
                aave_v3.account_data_read(pool, owner),
                aave_v3.configuration_reads(pool, owner)[0],
            )

    async def _load(self, pool: aave_v3.AaveDeployment, owners: Sequence[bytes]) -> list[_Holdings]:
        """Read which reserves and which eMode each owner uses, and then their terms and amounts."""
        reads = [call for owner in owners for call in aave_v3.configuration_reads(pool, owner)]
        first = await read_outputs(self.chain, reads)
        reserve_ids = [
            aave_v3.decode_user_configuration(output).reserve_ids for output in first[::2]
        ]
        modes = [aave_v3.decode_user_emode(output) for output in first[1::2]]
        pool = pool.with_reserves(reduce(or_, reserve_ids, 0))
        emodes, reads = sorted(set(modes) - {0}), [*aave_v3.state_reads(pool)]
        state_count = len(reads)
        for emode in emodes:
            reads += aave_v3.category_reads(pool, emode)
        for owner, bits in zip(owners, reserve_ids, strict=True):
            reads += aave_v3.account_reads(pool.with_reserves(bits), owner)
        outputs = iter(await read_outputs(self.chain, reads))
        state = list(islice(outputs, state_count))
        if all(state[:: aave_v3.STATE_READS]):  # a failed read is not a threshold of zero
            pool = aave_v3.decode_state(pool, state, 0)
        used = [pool.with_reserves(bits) for bits in reserve_ids]
        categories = {
            emode: aave_v3.decode_emode_category(pool, emode, list(islice(outputs, 2)))
            for emode in emodes
        }
        return [
            _decode_holdings(
                used_reserves,
                bits,
                output,
                list(islice(outputs, len(used_reserves.reserves))),
                mode,
                categories.get(mode),
            )
            for used_reserves, bits, output, mode in zip(
                used, reserve_ids, first[::2], modes, strict=True
            )
        ]

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        """Return the prices, the states of the used reserves and eModes, and each owner's views."""
        shared = (
            *aave_v3.price_reads(self._used_reserves),
            *aave_v3.state_reads(self._used_reserves),
            *(
                call
                for mode in self._emodes
                for call in aave_v3.ltv_reads(self._all_reserves, mode)
            ),
        )
        return [*shared, *(call for owner in owners for call in self._account_reads[owner])]

    def positions(
        self, owners: Sequence[bytes], outputs: Sequence[bytes], block_time_s: int
    ) -> list[Position | str]:
        """Value the cached holdings at the prices of this reading."""
        count = len(self._used_reserves.reserves)
        shared = count * (1 + aave_v3.STATE_READS)
        prices = aave_v3.decode_prices(self._used_reserves, outputs[:count])
        state = aave_v3.decode_state(self._used_reserves, outputs[count:shared], block_time_s)
        rest = iter(outputs[shared:])
        ltv_outputs = {emode: list(islice(rest, 2)) for emode in self._emodes}
        own = list(rest)
        self.native_price = prices.get(self._native_asset, 0)
        reserves = {
            reserve.asset: (reserve, symbol_text(reserve.asset)) for reserve in state.reserves
        }

        def part(asset: bytes, amount: int, threshold_ppm: int, shares: int = 0) -> TokenPosition:
            reserve, name = reserves[asset]
            # The grace period after a pause blocks only liquidations, not repayments.
            blocked_reason = (
                "" if reserve.blocked_reason == aave_v3.GRACE else reserve.blocked_reason
            )
            return TokenPosition(
                reserve.token,
                name,
                reserve.decimals,
                amount,
                prices[asset],
                threshold_ppm,
                blocked_reason,
                shares=shares,
            )

        positions: list[Position | str] = []
        views = own[::2], own[1::2]
        for owner, output, configuration in zip(owners, *views, strict=True):
            holdings = self._holdings[owner]
            if len(output) < 6 * 32 or holdings.error:
                self._record_match(owner, matches=not holdings.error)
                positions.append(holdings.error or "the pool's getUserAccountData failed for it")
                continue
            debts = [part(asset, owed, 0, shares) for asset, owed, shares in holdings.debts]
            debts.sort(key=lambda debt: -debt.value)
            collaterals = [(part(*row[:3]), row[3]) for row in holdings.collaterals]
            collaterals.sort(key=lambda row: -row[0].value)
            # getUserAccountData's word 5 is the health factor (WAD).
            health_ppm = min(aave_v3.first_word(output[5 * 32 :]) // 10**12, NO_DEBT)
            position = Position(
                owner, self.chain.id, health_ppm,
                tuple(debts), tuple(token_position for token_position, _ in collaterals),
                penalty_ppm=collaterals[0][1] if collaterals else 0,
                withdraw_first=_withdraw_first(holdings, state, ltv_outputs), protocol="Aave v3",
            )  # fmt: skip
            self._record_match(owner, matches=_matches_totals(position, output))
            # Donated dust does not change the totals, but it decides how collateral can be sold.
            if configuration not in (b"", holdings.configuration):
                self._outdated.add(owner)
            if owner in self._outdated or (owner in self._mismatches and owner in self._matched):
                position = replace(position, is_reloading=True)
            positions.append(position)
        return positions

    def _record_match(self, owner: bytes, *, matches: bool) -> None:
        if matches:
            self._mismatches.pop(owner, None)
            self._matched.add(owner)
            return
        count = self._mismatches[owner] = self._mismatches.get(owner, 0) + 1
        if count <= QUICK_RELOADS or count.bit_count() == 1:
            self._outdated.add(owner)

    def repay(
        self, owner: bytes, debt: TokenPosition, units: int, below_ppm: int | None
    ) -> BridgeCall:
        """Return the call that repays a debt. The pool takes no more than is owed."""
        if below_ppm is not None:
            return repay_helper.repay_aave(
                self.chain.id, self.contract, owner, debt.token, units, below_ppm
            )
        signature = "repay(address,uint256,uint256,address)"
        data = calldata(signature, debt.token, units, VARIABLE_RATE_MODE, owner)
        return BridgeCall(self.chain.id, self.contract, data)

    async def yearly_rates(self, position: Position) -> list[Decimal]:
        """Return the supply rates of a position's collaterals, and then the rates of its debts."""
        parts = *position.collaterals, *position.debts
        reads = [
            Call(self.contract, calldata("getReserveData(address)", part.token)) for part in parts
        ]
        rows = [
            decode_output(("uint256",) * 5, row) for row in await read_outputs(self.chain, reads)
        ]
        count = len(position.collaterals)
        return [Decimal(row[2 if at < count else 4]).scaleb(-27) for at, row in enumerate(rows)]

    def liquidated(self, log: Log) -> bytes:
        """Return the borrower of a `LiquidationCall` event."""
        return log.topics[3][12:] if len(log.topics) == 4 else b""

    def shares_read(self, owner: bytes, token: bytes) -> Call:
        """Return the read of a debt's shares. The cached ones miss a change of a small amount."""
        return aave_v3.user_reserve_read(self._all_reserves, token, owner)

    def changes_debt(self, log: Log, owner: bytes, token: bytes) -> bool:
        """Return whether one of `debt_topics` concerns an owner's debt in a token."""
        reserve = (
            log.topics[2:3] if log.topics[:1] == (self.liquidation_topic,) else log.topics[1:2]
        )
        return reserve == (word(token),) and owner in events.touched([log])

    def repaid_shares(self, logs: Sequence[Log], owner: bytes, token: bytes) -> int:
        """Return the shares of a debt that a receipt's logs repay."""
        return events.repaid_shares(
            (log for log in logs if log.address == self.contract), owner, token
        )

    async def debt_shares(self, owner: bytes, token: bytes, block: BlockRef) -> int:
        """Return the shares of a debt at a block, or raise `RemoteFault`."""
        read = self.shares_read(owner, token)
        return aave_v3.decode_debt_shares(await self.chain.call(read.to, read.data, block))


def _withdraw_first(
    holdings: _Holdings, pool: aave_v3.AaveDeployment, ltv_outputs: Mapping[int, Sequence[bytes]]
) -> tuple[str, ...]:
    """Name the collateral with a loan-to-value of zero, which Aave releases before any other."""
    category = holdings.category
    bitmap = aave_v3.decode_zero_ltv(category, ltv_outputs[holdings.emode]) if category else 0
    return tuple(
        symbol_text(asset)
        for asset in holdings.enabled
        if not aave_v3.backs_new_debt(pool.reserve(asset), category, bitmap)
    )


def _matches_totals(position: Position, account_data: bytes) -> bool:
    """Return whether a position has the pool's collateral, debt and average threshold.

    These are the words 0, 1 and 3 of `getUserAccountData`, in 10**-8 USD and in basis points.
    """

    def is_near(ours: int, pools: int, total: int) -> bool:
        return abs(ours - pools) <= total // TOLERANCE_DIVISOR + USD // 100

    collateral, debt, _, threshold_bps = decode_output(("uint256",) * 4, account_data[: 4 * 32])
    value = sum(part.value for part in position.collaterals)
    weighted = sum(part.value * part.threshold_ppm for part in position.collaterals) // PPM
    return (
        is_near(value, collateral // 100, collateral // 100)
        and is_near(position.debt, debt // 100, debt // 100)
        and is_near(weighted, value * threshold_bps // 10_000, value)
    )


def _decode_holdings(
    used: aave_v3.AaveDeployment,
    reserve_ids: int,
    configuration: bytes,
    outputs: Sequence[bytes],
    emode: int,
    category: aave_v3.EModeCategory | None,
) -> _Holdings:
    if not configuration:  # a failed read is not an account without reserves
        return _Holdings(error="the pool's getUserConfiguration failed for it")
    try:
        legs = aave_v3.decode_legs(used, outputs)
    except ValueError:
        return _Holdings(error=f"0x{used.data.hex()} does not answer as Aave's data provider")
    terms = aave_v3.thresholds_and_bonuses(used, legs, category)
    collaterals = [leg for leg in legs if leg.kind is LegKind.COLLATERAL]
    shares = {
        reserve.asset: aave_v3.decode_debt_shares(output)
        for reserve, output in zip(used.reserves, outputs, strict=True)
    }
    return _Holdings(
        reserve_ids,
        configuration,
        tuple(
            (leg.market, leg.size, shares[leg.market]) for leg in legs if leg.kind is LegKind.DEBT
        ),
        tuple(
            (leg.market, leg.size, *terms[leg.market])
            for leg in collaterals
            if terms[leg.market][0]
        ),
        enabled=tuple(leg.market for leg in collaterals),
        emode=emode,
        category=category,
    )


def _open(spec: AaveSpec, chain: Chain, _: bytes) -> AaveMarket:
    return AaveMarket(
        chain, spec.market, spec.tokens, spec.coin, spec.dex, spec.routes, spec.morpho
    )


async def _tokens(spec: AaveSpec, chain: Chain, _: Sequence[bytes]) -> Sequence[bytes]:
    (listed,) = await read_outputs(chain, [aave_v3.reserves_list_read(spec.market)])
    if not listed:
        raise ValueError(f"0x{spec.market.pool.hex()} does not answer as an Aave v3 pool")
    return aave_v3.decode_reserve_tokens(listed)


async def _survey(spec: AaveSpec, chain: Chain, owner: bytes, *_: object) -> Survey:
    """Look at every reserve. An owner without any, as in most pools, takes two round trips."""
    pool, tokens = spec.market, await _tokens(spec, chain, ())
    reads = [aave_v3.user_reserve_read(pool, token, owner) for token in tokens]
    outputs = await read_outputs(chain, reads)
    if not all(outputs):
        raise ValueError(f"0x{pool.data.hex()} does not answer as Aave's data provider")
    has_loan, deposits = False, []
    for token, output in zip(tokens, outputs, strict=True):
        supplied, owed, is_collateral = aave_v3.decode_user_reserve(output)
        has_loan |= bool(owed or (supplied and is_collateral))
        if supplied and not is_collateral:
            reads = [aave_v3.reserve_data_read(pool, token), price_read(pool.oracle, token)]
            stored, price, name = await read_outputs(chain, [*reads, symbol_read(token)])
            symbol = decode_symbol(name) or "0x" + token.hex()[:8]
            if not price:
                raise ValueError(f"the oracle has no price of {symbol}")
            decimals = aave_v3.decode_reserve(b"", token, stored).decimals
            deposits.append(
                TokenPosition(token, symbol, decimals, supplied, aave_v3.first_word(price))
            )
    return Survey((b"",) if has_loan else (), deposits)


PROTOCOL = LendingProtocol(_open, _tokens, _survey)
