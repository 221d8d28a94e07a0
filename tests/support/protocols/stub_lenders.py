"""A chain in memory whose views are Python functions, with Aave v3, Morpho Blue and Uniswap v3.

The integration tests run the real contracts. These stubs let unit tests state exact numbers.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from eth_abi.abi import decode, encode

from keeper.chain.port import BlockRef, Call, Fees, Header, Log, Simulation
from keeper.common.abi import address, word
from keeper.common.hashing import keccak
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.venues.swaps.uniswap_v3 import Dex

CHAIN = ChainId(31337)
RAY, WAD, GWEI, DOLLAR = 10**27, 10**18, 10**9, 10**8
POOL, DATA, ORACLE, BLUE, ROUTER, QUOTER, FACTORY = (bytes([n]) * 20 for n in range(1, 8))
USDC_TOKEN, WETH_TOKEN, KEEPER, ALICE, BOB, CAROL = (bytes([n]) * 20 for n in range(8, 14))
DEX = Dex(CHAIN, ROUTER, QUOTER)
START_S = 1_700_000_000


def words(*values: int | bytes) -> bytes:
    """Encode integers and addresses as ABI words."""
    return b"".join(
        word(value) if isinstance(value, bytes) else value.to_bytes(32, signed=value < 0)
        for value in values
    )


def event(contract: bytes, topics: Sequence[bytes], *data: int | bytes) -> Log:
    block = BlockRef(CHAIN, BlockNumber(1), bytes(32))
    return Log(block, 0, bytes(32), contract, tuple(map(word, topics)), words(*data))


@dataclass
class Token:
    """An ERC-20 token with its dollar price at the oracle; the oracle reverts for a price of 0."""

    symbol: str
    decimals: int
    price: int
    balances: dict[bytes, int] = field(default_factory=dict)


class StubChain:
    """Answers the registered views at a gas price of 1 gwei. Any other call reverts."""

    id = CHAIN

    def __init__(self) -> None:
        self.number, self.now_s = 1, START_S
        self.tokens: dict[bytes, Token] = {}
        self.asked: list[Call] = []
        self._views: dict[tuple[bytes, bytes], tuple[list[str], Callable[..., Any]]] = {}
        self.on(ORACLE, "getAssetPrice(address)", lambda token: self.tokens[token].price or None)
        self.add_token(USDC_TOKEN, Token("USDC", 6, DOLLAR))
        self.add_token(WETH_TOKEN, Token("WETH", 18, 2_000 * DOLLAR))

    def on(self, contract: bytes, signature: str, result: Any) -> None:
        """Answer a view with an integer, a list of words, raw bytes, or None to revert.

        `result` may be a function of the view's arguments, unless they include a struct.
        """
        types = signature.partition("(")[2][:-1].split(",") if callable(result) else []
        view = result if callable(result) else lambda: result
        self._views[contract, keccak(signature.encode())[:4]] = list(filter(None, types)), view

    def add_token(self, at: bytes, token: Token) -> None:
        self.tokens[at] = token
        self.on(at, "symbol()", encode(["string"], [token.symbol]))
        self.on(at, "decimals()", token.decimals)
        self.on(at, "balanceOf(address)", lambda owner: token.balances.get(owner, 0))

    def mine(self, seconds: int = 2) -> Header:
        """Advance by one block."""
        self.number, self.now_s = self.number + 1, self.now_s + seconds
        return self.header

    @property
    def header(self) -> Header:
        ref = BlockRef(CHAIN, BlockNumber(self.number), words(self.number))
        return Header(ref, bytes(32), Timestamp(self.now_s), b"", b"", Wei(GWEI - 1), 0, 0)

    async def head(self) -> Header:
        return self.header

    async def block(self, block_hash: bytes) -> Header:
        return self.header

    async def fees(self) -> Fees:
        """Return fees at which a transaction with the minimum tip pays 1 gwei."""
        return Fees(Wei(GWEI - 1), Wei(0))

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> list[Simulation]:
        return [await self.simulate(call) for call in calls]

    async def simulate(self, call: Call, at: BlockRef | None = None) -> Simulation:
        """Run one view. A function may also return a whole `Simulation`."""
        self.asked.append(call)
        types, view = self._views.get((call.to, call.data[:4]), ([], lambda: None))
        values = zip(types, decode(types, call.data[4:]), strict=True)
        match view(*(address(value) if kind == "address" else value for kind, value in values)):
            case Simulation() as result:
                return result
            case int(number):
                return Simulation(True, words(number))
            case list(row):
                return Simulation(True, words(*row))
            case bytes(raw):
                return Simulation(True, raw)
            case _:
                return Simulation(False, b"")


@dataclass
class Reserve:
    """One reserve of `StubAave`; the amounts by user are scaled balances."""

    token: bytes
    threshold_bps: int
    bonus_bps: int
    supply_rate: int = 0
    debt_rate: int = 0
    grace_until: int = 0
    supplied: dict[bytes, int] = field(default_factory=dict)
    borrowed: dict[bytes, int] = field(default_factory=dict)

    @property
    def share(self) -> bytes:
        """The address of its aToken."""
        return b"a" + self.token[1:]

    @property
    def debt_token(self) -> bytes:
        """The address of its variable debt token."""
        return b"d" + self.token[1:]


class StubAave:
    """An Aave v3.3 pool of USDC and WETH whose indexes were 1 at `START_S`.

    The protocol takes 10 % of a bonus and 0.05 % of a flash loan. eMode 1 holds WETH with a
    threshold of 95 % and a bonus of 1 %. The pool's own account data ignores interest.
    """

    def __init__(self, chain: StubChain) -> None:
        self.chain = chain
        self.usdc, self.weth = Reserve(USDC_TOKEN, 7_800, 400), Reserve(WETH_TOKEN, 8_000, 500)
        self.modes: dict[bytes, int] = {}
        self.hidden_debt = 0
        """Debt in 10**-8 USD that only the pool's totals show, as in a fork with other rules."""
        self._reserves = {USDC_TOKEN: self.usdc, WETH_TOKEN: self.weth}
        for reserve in self._reserves.values():
            self._deploy(reserve)
        for signature, result in {
            "getReservesList()": encode(["address[]"], [list(self._reserves)]),
            "getReserveData(address)": self._reserve_data,
            "getConfiguration(address)": self._configuration,
            "getLiquidationGracePeriod(address)": lambda token: self._reserves[token].grace_until,
            "getReserveDeficit(address)": 0,
            "getEModeCategoryCollateralConfig(uint8)": [9_300, 9_500, 10_100],
            "getEModeCategoryCollateralBitmap(uint8)": 0b10,
            "getEModeCategoryLtvzeroBitmap(uint8)": 0,
            "FLASHLOAN_PREMIUM_TOTAL()": 5,
            "getUserEMode(address)": lambda user: self.modes.get(user, 0),
            "getUserConfiguration(address)": self._user_configuration,
            "getUserAccountData(address)": self._account_data,
        }.items():
            chain.on(POOL, signature, result)
        chain.on(DATA, "getUserReserveData(address,address)", self._user_reserve)
        chain.on(DATA, "getReserveConfigurationData(address)", self._terms)

    def borrow(self, user: bytes, weth: int, usdc: int) -> None:
        """Set a user's collateral and debt, in whole tokens."""
        self.weth.supplied[user], self.usdc.borrowed[user] = weth * WAD, usdc * 10**6

    def _deploy(self, reserve: Reserve) -> None:
        token, balance = self.chain.tokens[reserve.token], "scaledBalanceOf(address)"
        token.balances[reserve.share] = 10**6 * 10**token.decimals
        self.chain.on(reserve.share, balance, lambda user: reserve.supplied.get(user, 0))
        self.chain.on(reserve.debt_token, balance, lambda user: reserve.borrowed.get(user, 0))
        self.chain.on(
            reserve.debt_token, "scaledTotalSupply()", lambda: sum(reserve.borrowed.values())
        )

    def _terms(self, token: bytes) -> list[int]:
        return [self.chain.tokens[token].decimals, 7_500, self._reserves[token].threshold_bps]

    def _configuration(self, token: bytes) -> int:
        decimals, ltv, threshold = self._terms(token)
        bonus, flags = 10_000 + self._reserves[token].bonus_bps, 1 << 56 | 1 << 63
        return ltv | threshold << 16 | bonus << 32 | decimals << 48 | flags | 1_000 << 152

    def _reserve_data(self, token: bytes) -> list[int | bytes]:
        reserve, place = self._reserves[token], list(self._reserves).index(token)
        rates = [RAY, reserve.supply_rate, RAY, reserve.debt_rate, 0, START_S]
        return [
            self._configuration(token),
            *rates,
            place,
            reserve.share,
            0,
            reserve.debt_token,
            0,
            0,
            0,
            0,
        ]

    def _user_configuration(self, user: bytes) -> int:
        return sum(
            (bool(reserve.borrowed.get(user)) + 2 * bool(reserve.supplied.get(user))) << 2 * place
            for place, reserve in enumerate(self._reserves.values())
        )

    def _user_reserve(self, token: bytes, user: bytes) -> list[int]:
        reserve = self._reserves[token]
        supplied = reserve.supplied.get(user, 0)
        return [supplied, 0, reserve.borrowed.get(user, 0), 0, 0, 0, 0, 0, int(supplied > 0)]

    def _account_data(self, user: bytes) -> list[int]:
        collateral, backing, owed = 0, 0, self.hidden_debt
        for reserve in self._reserves.values():
            token = self.chain.tokens[reserve.token]
            value = reserve.supplied.get(user, 0) * token.price // 10**token.decimals
            in_mode = self.modes.get(user) and reserve is self.weth
            collateral, backing = (
                collateral + value,
                backing + value * (9_500 if in_mode else reserve.threshold_bps),
            )
            owed += reserve.borrowed.get(user, 0) * token.price // 10**token.decimals
        health = backing * WAD // (10_000 * owed) if owed else 2**256 - 1
        return [collateral, owed, 0, backing // max(collateral, 1), 0, health]


class StubMorpho:
    """Morpho Blue with markets that lend USDC against WETH up to 86 %, without interest."""

    def __init__(self, chain: StubChain) -> None:
        self.chain = chain
        self.positions: dict[bytes, dict[bytes, tuple[int, int]]] = {}
        """By market and user: the collateral and the debt, in the tokens' smallest units."""
        chain.on(BLUE, "idToMarketParams(bytes32)", self._params)
        chain.on(BLUE, "market(bytes32)", self._totals)
        chain.on(BLUE, "position(bytes32,address)", self._position)

    def add_market(self, market: bytes, *, dollars: int = 2_000, rate: int = 0) -> None:
        """Create a market with its own oracle and rate model, or change their answers."""
        self.positions.setdefault(market, {})
        self.chain.on(b"o" + market[:19], "price()", dollars * 10**24)
        signature = "borrowRateView((address,address,address,address,uint256),({}))"
        self.chain.on(b"r" + market[:19], signature.format(",".join(["uint128"] * 6)), rate)

    def _params(self, market: bytes) -> list[int | bytes]:
        if market not in self.positions:
            return [0] * 5
        return [USDC_TOKEN, WETH_TOKEN, b"o" + market[:19], b"r" + market[:19], 86 * WAD // 100]

    def _totals(self, market: bytes) -> list[int]:
        owed = sum(debt for _, debt in self.positions.get(market, {}).values())
        return [2 * owed, 2 * owed * 10**6, owed, owed * 10**6, self.chain.now_s, 0]

    def _position(self, market: bytes, user: bytes) -> list[int]:
        collateral, debt = self.positions.get(market, {}).get(user, (0, 0))
        return [0, debt * 10**6, collateral]


class StubUniswap:
    """Direct pools of the 0.05 % tier. They trade at the oracle's prices less `loss_ppm`."""

    def __init__(self, chain: StubChain) -> None:
        self.chain, self.loss_ppm = chain, 2_000
        self.prices: dict[bytes, int] = {}
        """Replaces the oracle's price of a token."""
        self.max_output = 2**200
        chain.on(QUOTER, "quoteExactInput(bytes,uint256)", self._sell)
        chain.on(QUOTER, "quoteExactOutput(bytes,uint256)", self._buy)
        chain.on(ROUTER, "factory()", [FACTORY])
        chain.on(ROUTER, "factoryV2()", [FACTORY])
        chain.on(ROUTER, "WETH9()", [WETH_TOKEN])
        chain.on(FACTORY, "getPool(address,address,uint24)", lambda *pool: [self._open(*pool)])

    def _open(self, first: bytes, second: bytes, fee: int) -> bytes:
        """Return a pool's address, and give the pool a price and balances that never run out."""
        if any(pool := self.pool(first, second, fee)):
            self.chain.on(pool, "slot0()", 2**96)
            self.chain.on(pool, "liquidity()", 2**127)
            for token in (first, second):
                self.chain.tokens[token].balances[pool] = 2**127
        return pool

    def pool(self, first: bytes, second: bytes, fee: int) -> bytes:
        """Return the address of a pool, or zero."""
        exists = fee == 500 and {first, second} <= set(self.chain.tokens)
        return keccak(b"".join(sorted((first, second))))[:20] if exists else bytes(20)

    def _convert(self, path: bytes, amount: int, factor_ppm: int) -> int | None:
        if len(path) != 43 or not any(self.pool(path[:20], path[23:], int.from_bytes(path[20:23]))):
            return None
        (price, unit), (other_price, other_unit) = (
            (self.prices.get(at, self.chain.tokens[at].price), 10 ** self.chain.tokens[at].decimals)
            for at in (path[:20], path[23:])
        )
        return int(amount * price * other_unit * factor_ppm // (other_price * unit * 10**6))

    def _sell(self, path: bytes, amount: int) -> int | None:
        return self._convert(path, amount, 10**6 - self.loss_ppm)

    def _buy(self, path: bytes, amount: int) -> int | None:
        loss = self.loss_ppm if amount <= self.max_output else 500_000
        return self._convert(path, amount, 10**6 + loss)
