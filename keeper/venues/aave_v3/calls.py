"""Contract calls of unmodified Aave v3 and its forks, and the decoding of their results.

Each `*_read` function builds an `eth_call` (a `Read`), and the matching `decode_*` function decodes
its output. A `Call` is a transaction. A `market` is a whole pool, but a leg's `market` is the
symbol of its asset. The limits of a liquidation are in `rules.py`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from keeper.chain.port import Call as Read
from keeper.chain.port import Log
from keeper.common.abi import address, calldata, decode_output, word
from keeper.common.hashing import type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM, ChainId
from keeper.contracts.port import Call
from keeper.venues.aave_v3.rules import NEWEST_RULES, PoolRules
from keeper.venues.tokens import balance_read, price_read

PPM_PER_BP = 100
"""ppm of one basis point."""
LIQUIDATION_CALL = type_hash(
    "LiquidationCall(address,address,address,uint256,uint256,address,bool)"
)
BORROW_TOPIC = type_hash("Borrow(address,address,address,uint256,uint8,uint256,uint16)")
_GET_RESERVE_DATA = calldata("getReserveData(address)", bytes(20))[:4]
_RESERVE_DATA = ("uint256",) * 6 + ("uint40", "uint16") + ("address",) * 4 + ("uint128",) * 3
"""`getReserveData`, alike in every version: 0 configuration, 7 id, 8 aToken."""
ACTIVE, FROZEN, PAUSED, FLASH_LOANS = 1 << 56, 1 << 57, 1 << 60, 1 << 63
"""Bits of a reserve's configuration (ReserveConfiguration.sol)."""
GRACE = "is in its grace period after a pause"
"""A state in which debts can be repaid but not liquidated."""


@dataclass(frozen=True, slots=True)
class AaveReserve:
    """One listed token, with its risk parameters.

    Args:
        asset: 32-byte symbol.
        token: address.
        decimals: of the token.
        threshold_ppm, bonus_ppm: the liquidation threshold and bonus outside of an eMode.
        fee_ppm: the protocol's share of the bonus.
        blocked_reason: why it cannot be repaid or seized now, or an empty text.
        cash: the available liquidity.
        flash_loans_enabled: whether flash loans are enabled.
        category: its eMode, in pools before 3.2.
        has_ltv: whether new debt may be taken on it (its loan to value is not 0).
    """

    asset: bytes
    token: bytes
    decimals: int
    threshold_ppm: int
    bonus_ppm: int
    fee_ppm: int = 0
    reserve_id: int = 0
    a_token: bytes = b""
    blocked_reason: str = ""
    cash: int = 2**120
    flash_loans_enabled: bool = False
    category: int = 0
    has_ltv: bool = True


@dataclass(frozen=True, slots=True)
class EModeCategory:
    """An eMode: its liquidation threshold and bonus, and a bitmap of its collateral reserves."""

    threshold_ppm: int
    bonus_ppm: int
    collateral: int


@dataclass(frozen=True, slots=True)
class AaveDeployment:
    """One Aave deployment on one chain.

    Args:
        chain: the chain id.
        pool, data, oracle: Pool, AaveProtocolDataProvider and AaveOracle, 20 bytes each.
        reserves: its tokens, sorted by asset.
        rules: the liquidation rules of its version.
    """

    chain: ChainId
    pool: bytes
    data: bytes
    oracle: bytes
    reserves: tuple[AaveReserve, ...] = ()
    rules: PoolRules = NEWEST_RULES

    def reserve(self, asset: bytes) -> AaveReserve:
        """Return a reserve by its symbol.

        Raises:
            KeyError: it is not one of this market's.
        """
        for reserve in self.reserves:
            if reserve.asset == asset:
                return reserve
        raise KeyError(asset)

    def with_reserves(self, reserve_ids: int) -> AaveDeployment:
        """Return the market with only the reserves in a bitmap of reserve ids."""
        return replace(
            self,
            reserves=tuple(
                reserve for reserve in self.reserves if reserve_ids >> reserve.reserve_id & 1
            ),
        )


# reserves


def reserves_list_read(market: AaveDeployment) -> Read:
    """Return the read of all listed tokens."""
    return Read(market.pool, calldata("getReservesList()"))


def decode_reserve_tokens(data: bytes) -> tuple[bytes, ...]:
    """Return the tokens' addresses, from the answer to `reserves_list_read`."""
    (tokens,) = decode_output(("address[]",), data)
    return tuple(address(token) for token in tokens)


def reserve_data_read(market: AaveDeployment, token: bytes) -> Read:
    """Return the read of what the pool stores about one token."""
    return Read(market.pool, _GET_RESERVE_DATA + word(token))


def decode_reserve(asset: bytes, token: bytes, data: bytes) -> AaveReserve:
    """Return the reserve that the answer to a `reserve_data_read` describes.

    Raises:
        ValueError: the token is not a reserve of the pool.
    """
    stored = decode_output(_RESERVE_DATA, data)
    if not stored[0]:
        raise ValueError(f"0x{token.hex()} is not a reserve of this pool")
    reserve = AaveReserve(asset, token, 0, 0, 0, reserve_id=stored[7], a_token=address(stored[8]))
    return _with_configuration(reserve, stored[0])


def _with_configuration(reserve: AaveReserve, bits: int) -> AaveReserve:
    def field(first: int, width: int = 16) -> int:
        return bits >> first & (1 << width) - 1

    blocked_reason = "" if bits & ACTIVE else "is not active"
    return replace(
        reserve,
        decimals=field(48, 8),
        threshold_ppm=field(16) * PPM_PER_BP,
        bonus_ppm=max(0, field(32) * PPM_PER_BP - PPM),
        fee_ppm=field(152) * PPM_PER_BP,
        blocked_reason="is paused" if bits & PAUSED else blocked_reason,
        flash_loans_enabled=bool(bits & FLASH_LOANS),
        category=field(168, 8),
        has_ltv=field(0) > 0,
    )


def supply_room(data: bytes, supplied: int) -> tuple[int, str] | None:
    """Return the units that a reserve still accepts and what limits them; None without a limit.

    `data` answers a `reserve_data_read`, and `supplied` is the aToken's total supply.
    """
    stored = decode_output(_RESERVE_DATA, data)
    bits, treasury = stored[0], stored[12] * stored[1] // 10**27
    if bits & FROZEN:
        return 0, "its reserve is frozen"
    if not (cap := (bits >> 116 & (1 << 36) - 1) * 10 ** (bits >> 48 & 0xFF)):
        return None
    # Interest accrues until the supply is mined: a millionth of the cap allows for some minutes.
    return max(cap - supplied - treasury - cap // PPM, 0), "of its supply cap"


STATE_READS = 3


def state_reads(market: AaveDeployment) -> tuple[Read, ...]:
    """Return three reads per reserve: its configuration, grace period and available liquidity."""
    reads: list[Read] = []
    for reserve in market.reserves:
        reads += [
            Read(market.pool, calldata("getConfiguration(address)", reserve.token)),
            Read(market.pool, calldata("getLiquidationGracePeriod(address)", reserve.token)),
            balance_read(reserve.token, reserve.a_token),
        ]
    return tuple(reads)


def decode_state(market: AaveDeployment, outputs: Sequence[bytes], now_s: int) -> AaveDeployment:
    """Return the market from the outputs of `state_reads`. A failed read means inactive."""
    reserves = []
    for index, reserve in enumerate(market.reserves):
        bits, grace, cash = outputs[STATE_READS * index : STATE_READS * (index + 1)]
        current = _with_configuration(reserve, first_word(bits))
        if (
            not current.blocked_reason
            and market.rules.has_grace_periods
            and first_word(grace) >= now_s
        ):
            current = replace(current, blocked_reason=GRACE)
        reserves.append(replace(current, cash=first_word(cash)))
    return replace(market, reserves=tuple(reserves))


def first_word(data: bytes) -> int:
    """Return an answer's first word, 0 where there is none."""
    return int.from_bytes(data[:32], "big")


def rules_reads(market: AaveDeployment, token: bytes) -> tuple[Read, ...]:
    """Return reads that only pools from 3.1, 3.2 and 3.3 on answer."""
    return (
        Read(market.pool, calldata("getLiquidationGracePeriod(address)", token)),
        Read(market.pool, calldata("getEModeCategoryCollateralBitmap(uint8)", 1)),
        Read(market.pool, calldata("getReserveDeficit(address)", token)),
    )


def decode_rules(outputs: Sequence[bytes]) -> PoolRules:
    """Return the rules of the pool that gave the answers to `rules_reads`."""
    return PoolRules(*(len(data) == 32 for data in outputs))


def price_reads(market: AaveDeployment) -> tuple[Read, ...]:
    """Return one read per reserve of the oracle's price."""
    return tuple(price_read(market.oracle, reserve.token) for reserve in market.reserves)


def decode_prices(market: AaveDeployment, outputs: Sequence[bytes]) -> dict[bytes, int]:
    """Return asset → 10**-8 USD from the answers to `price_reads`; 0 where there is none."""
    return {
        reserve.asset: first_word(data)
        for reserve, data in zip(market.reserves, outputs, strict=True)
    }


def premium_read(market: AaveDeployment) -> Read:
    """Return the read of the flash loan fee."""
    return Read(market.pool, calldata("FLASHLOAN_PREMIUM_TOTAL()"))


def decode_flash_loan_premium(data: bytes) -> int:
    """Return ppm from the answer to `premium_read`."""
    return first_word(data) * PPM_PER_BP


# accounts


def account_data_read(market: AaveDeployment, user: bytes) -> Read:
    """Return the read of the pool's own view of a user."""
    return Read(market.pool, calldata("getUserAccountData(address)", user))


@dataclass(frozen=True, slots=True)
class UserAccountData:
    """Collateral and debt in 10**-8 USD, and the health factor in ppm (2**62 without debt)."""

    collateral: int
    debt: int
    health_ppm: int


def decode_account_data(data: bytes) -> UserAccountData:
    """Return a user's totals and health factor from an `account_data_read`."""
    collateral, debt, *_, factor = decode_output(("uint256",) * 6, data)
    return UserAccountData(collateral, debt, min(2**62, factor // 10**12))


def decode_health_factor(data: bytes) -> int:
    """Return the health factor in ppm from an `account_data_read`; 2**62 without debt."""
    return decode_account_data(data).health_ppm


def configuration_reads(market: AaveDeployment, user: bytes) -> tuple[Read, Read]:
    """Return the reads of which reserves a user uses, and of the user's eMode."""
    return (
        Read(market.pool, calldata("getUserConfiguration(address)", user)),
        Read(market.pool, calldata("getUserEMode(address)", user)),
    )


@dataclass(frozen=True, slots=True)
class UserConfiguration:
    """Bitmaps of the reserves that a user owes and of those enabled as collateral."""

    debts: int
    collaterals: int

    @property
    def reserve_ids(self) -> int:
        """The union of both."""
        return self.debts | self.collaterals


def decode_user_configuration(data: bytes) -> UserConfiguration:
    """Return which reserves a user uses: the pool keeps two bits for each."""
    pairs, debts, collaterals = first_word(data), 0, 0
    for reserve_id in range(128):
        debts |= (pairs >> 2 * reserve_id & 1) << reserve_id
        collaterals |= (pairs >> 2 * reserve_id + 1 & 1) << reserve_id
    return UserConfiguration(debts, collaterals)


def decode_user_emode(data: bytes) -> int:
    """Return a user's eMode, 0 for none."""
    return first_word(data) & 255


def category_reads(market: AaveDeployment, category: int) -> tuple[Read, Read]:
    """Return the reads of one eMode."""
    if not market.rules.has_liquid_emodes:
        read = Read(market.pool, calldata("getEModeCategoryData(uint8)", category))
        return read, read
    return (
        Read(market.pool, calldata("getEModeCategoryCollateralConfig(uint8)", category)),
        Read(market.pool, calldata("getEModeCategoryCollateralBitmap(uint8)", category)),
    )


def decode_emode_category(
    market: AaveDeployment, category: int, outputs: Sequence[bytes]
) -> EModeCategory:
    """Return an eMode from the answers to `category_reads`."""
    terms = outputs[0]
    if not market.rules.has_liquid_emodes:
        start = first_word(terms)  # the struct's offset; its label makes it dynamic
        terms, reserve_ids = terms[start:], 0
        for reserve in market.reserves:
            reserve_ids |= (reserve.category == category) << reserve.reserve_id
    else:
        reserve_ids = first_word(outputs[1])
    _, threshold, bonus = (first_word(terms[at : at + 32]) for at in (0, 32, 64))
    return EModeCategory(threshold * PPM_PER_BP, max(0, bonus * PPM_PER_BP - PPM), reserve_ids)


def ltv_reads(market: AaveDeployment, category: int) -> tuple[Read, Read]:
    """Return the reads of which collateral backs no new debt in an eMode; older pools fail them.

    The first gives those of its own reserves as bits (from 3.6 on). The second says whether it is
    isolated, which excludes all other reserves (from 3.7 on).
    """
    return (
        Read(market.pool, calldata("getEModeCategoryLtvzeroBitmap(uint8)", category)),
        Read(market.pool, calldata("getIsEModeCategoryIsolated(uint8)", category)),
    )


def decode_zero_ltv(category: EModeCategory, outputs: Sequence[bytes]) -> int:
    """Return, as bits, the reserves whose loan to value an eMode sets to 0."""
    own, is_isolated = map(first_word, outputs)
    return own & category.collateral | (~category.collateral if is_isolated else 0)


def backs_new_debt(
    reserve: AaveReserve, category: EModeCategory | None, zero_ltv_bitmap: int
) -> bool:
    """Return whether a collateral backs new debt, for a user in an eMode or in none.

    While a user has one enabled that does not, the pool allows no other collateral to be withdrawn
    (ValidationLogic.sol, `validateHFAndLtvzero` and `getUserReserveLtv`).
    """
    if zero_ltv_bitmap >> reserve.reserve_id & 1:
        return False
    return reserve.has_ltv or bool(category and category.collateral >> reserve.reserve_id & 1)


def user_reserve_read(market: AaveDeployment, token: bytes, user: bytes) -> Read:
    """Return the read of what a user holds and owes of one token."""
    return Read(market.data, calldata("getUserReserveData(address,address)", token, user))


def decode_user_reserve(data: bytes) -> tuple[int, int, bool]:
    """Return the supplied amount, the debt, and whether the former is enabled as collateral."""
    supplied, stable, variable, *_, is_collateral = decode_output(
        ("uint256",) * 7 + ("uint40", "bool"), data
    )
    return supplied, stable + variable, is_collateral


def decode_debt_shares(data: bytes) -> int:
    """Return the stable principal plus the scaled variable debt, which interest does not change."""
    return sum(decode_output(("uint256",) * 5, data)[3:])


def account_reads(market: AaveDeployment, user: bytes) -> tuple[Read, ...]:
    """Return one `user_reserve_read` per reserve."""
    return tuple(user_reserve_read(market, reserve.token, user) for reserve in market.reserves)


def decode_legs(market: AaveDeployment, outputs: Sequence[bytes]) -> list[Leg]:
    """Return a user's collateral and debts (legs) from the answers to `account_reads`."""
    legs = []
    for reserve, data in zip(market.reserves, outputs, strict=True):
        supplied, owed, is_collateral = decode_user_reserve(data)
        if supplied and is_collateral:
            legs.append(Leg(market.chain, market.pool, reserve.asset, LegKind.COLLATERAL, supplied))
        if owed:
            legs.append(Leg(market.chain, market.pool, reserve.asset, LegKind.DEBT, owed))
    return legs


def thresholds_and_bonuses(
    market: AaveDeployment, legs: Iterable[Leg], category: EModeCategory | None
) -> dict[bytes, tuple[int, int]]:
    """Return (threshold, bonus) in ppm of each collateral, for a user in an eMode or in none."""
    terms = {}
    for leg in legs:
        if leg.kind is LegKind.COLLATERAL:
            reserve = market.reserve(leg.market)
            terms[leg.market] = (reserve.threshold_ppm, reserve.bonus_ppm)
            if category is not None and category.collateral >> reserve.reserve_id & 1:
                terms[leg.market] = (category.threshold_ppm, category.bonus_ppm)
    return terms


def borrowers(logs: Iterable[Log]) -> tuple[bytes, ...]:
    """Return the borrowers of Borrow events, sorted."""
    return tuple(
        sorted(
            {
                log.topics[2][12:]
                for log in logs
                if log.topics[:1] == (BORROW_TOPIC,) and log.topics[2:]
            }
        )
    )


# calls


def liquidate(market: AaveDeployment, step: Step, user: bytes, *, as_a_token: bool = False) -> Call:
    """Return the call of a LIQUIDATE step of a policy's plan.

    Raises:
        ValueError: the step is of another kind or another venue.
    """
    if step.kind is not StepKind.LIQUIDATE or step.venue != market.pool:
        raise ValueError(f"step {step.id!r} is not a liquidation on this pool")
    arguments = dict(step.args)
    size, debt, collateral = arguments["size"], arguments["market"], arguments["collateral"]
    if not isinstance(size, int) or not isinstance(debt, bytes) or isinstance(collateral, int):
        raise ValueError(f"step {step.id!r} has arguments of the wrong kind")
    return liquidation_call(market, collateral, debt, user, size, as_a_token=as_a_token)


def liquidation_call(
    market: AaveDeployment,
    collateral: bytes,
    debt: bytes,
    user: bytes,
    size: int,
    *,
    as_a_token: bool = False,
) -> Call:
    """Return the call that repays `size` of one asset of a user's debt for one collateral.

    With `as_a_token`, the collateral is paid in aTokens, to be redeemed once there is liquidity.
    """
    return Call(
        market.chain,
        market.pool,
        calldata(
            "liquidationCall(address,address,address,uint256,bool)",
            market.reserve(collateral).token,
            market.reserve(debt).token,
            user,
            size,
            as_a_token,
        ),
    )


@dataclass(frozen=True, slots=True)
class AaveLiquidation:
    """One executed liquidation, in token units. `as_a_token`: it paid out the aToken."""

    collateral: bytes
    debt: bytes
    user: bytes
    repaid: int
    seized: int
    as_a_token: bool = False


def decode_liquidation(market: AaveDeployment, logs: Iterable[Log]) -> AaveLiquidation | None:
    """Return the amounts of a receipt's liquidation, or None when there was none."""
    for log in logs:
        if log.address == market.pool and log.topics[:1] == (LIQUIDATION_CALL,):
            repaid, seized, _, as_a_token = decode_output(
                ("uint256", "uint256", "address", "bool"), log.data
            )
            collateral, debt, user = (topic[12:] for topic in log.topics[1:4])
            return AaveLiquidation(collateral, debt, user, repaid, seized, as_a_token)
    return None


def source_read(oracle: bytes, token: bytes) -> Read:
    """Return the read of the feed behind a token's price."""
    return Read(oracle, calldata("getSourceOfAsset(address)", token))


def decode_price_source(data: bytes) -> bytes:
    """Return the feed's address from the answer to `source_read`."""
    return address(decode_output(("address",), data)[0])
