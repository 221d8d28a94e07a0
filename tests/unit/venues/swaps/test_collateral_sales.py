"""Sale routes: loss limits, the minimum profit, both helper versions, and failing plug-ins."""

from dataclasses import dataclass
from importlib.metadata import EntryPoint
from types import SimpleNamespace

import pytest

from keeper.chain.port import BlockRef, Simulation
from keeper.common.abi import decode_output
from keeper.common.units import symbol
from keeper.venues import close_contract
from keeper.venues.block_reader import BlockReader
from keeper.venues.close_contract import FlashLoanSource, LiquidationJob
from keeper.venues.routes import sources
from keeper.venues.routes.port import ENTRY_POINT_GROUP, Swap
from keeper.venues.swaps.collateral_sales import Sales
from keeper.venues.swaps.uniswap_v3 import Asset, Dex

DEX = Dex(1, b"\x01" * 20, b"\x02" * 20)
SOLD, BOUGHT = Asset(b"\x03" * 20, 18, 2_000 * 10**8), Asset(b"\x04" * 20, 6, 10**8)
PAIR = symbol("WETH"), symbol("USDC")
ASSETS = dict(zip(PAIR, (SOLD, BOUGHT), strict=True))
JOB = LiquidationJob(*(bytes([n]) * 20 for n in range(5, 9)), 1_000)


@pytest.mark.parametrize(("tries", "dollars"), [(0, 1_990), (1, 1_980), (4, 1_900), (99, 1_900)])
def test_a_failed_sale_never_accepts_more_than_five_percent_loss(tries, dollars):
    assert Sales(DEX).min_proceeds(10**18, SOLD, BOUGHT, tries) == dollars * 10**6


def test_every_call_carries_its_minimum_profit():
    job, exit_ = "(address,address,address,address,uint256)", "(address,bool,bytes)"
    market = (JOB.pool, JOB.pool, JOB.pool, JOB.pool, 1)
    calls = {
        (job, exit_, "address", "uint256"): close_contract.liquidate_aave(
            JOB, DEX, b"", (FlashLoanSource.AAVE_POOL, JOB.pool), 77, 1
        ),
        ("address", job, "address", "uint256", "uint256", exit_): close_contract.close_morpho(
            JOB.pool, market, JOB.borrower, (0, 1), (DEX, b""), 77
        ),
        (job, "address", exit_): close_contract.redeem(JOB, JOB.pool, DEX, b"", 77, 1),
        (job, exit_): close_contract.pre_liquidate(JOB, DEX, b"", 77),
    }
    for types, call in calls.items():
        assert decode_output((*types, "uint256"), call.data[4:])[-1] == 77


def test_a_sale_beyond_the_helpers_limits_is_refused():
    call = close_contract.pre_liquidate(JOB, DEX, b"", 0)
    with pytest.raises(ValueError, match="the limits are"):
        close_contract.with_sale(call, [Swap(SOLD.token, DEX.router, bytes(20_000))])


@dataclass
class Plugin:
    """A source with one route at a fixed price."""

    name: str
    dollars: int | None

    async def find(self, sold, bought, size, reader):
        if self.dollars is None:
            raise KeyError("a bug")
        return [self]

    async def quote(self, sizes, reader):
        return [size * self.dollars // 10**12 for size in sizes]


class NoPools:
    id, requests = 1, 0

    async def calls(self, reads, at):
        self.requests += 1
        return [Simulation(False, b"")] * len(reads)


async def test_the_best_source_wins_and_a_broken_one_is_named():
    plugins = {
        name: Plugin(name, price) for name, price in zip("abc", (1_900, 1_990, None), strict=True)
    }
    sales, chain = Sales(DEX, optional=plugins), NoPools()
    sales.sandbox = True
    reader = BlockReader(chain, SimpleNamespace(ref=BlockRef(1, 1, b""), timestamp=1))
    (curve,) = await sales.depth({PAIR: 10**18}, ASSETS, reader)
    assert (sales.route(PAIR).name, curve.points[-1]) == ("b", (10**18, 5_001))
    assert sales.problems == {"route c": "KeyError('a bug')"}
    assert chain.requests == 1, "the on-chain sources share one call"
    assert sales.cached({PAIR: 10**18}, 2) == (curve,)
    assert sales.cached({PAIR: 2 * 10**18}, 2) is sales.cached({PAIR: 10**18}, 999) is None
    for _ in range(2):
        sales.note_result(PAIR, succeeded=False)
    assert sales.route(PAIR).name == "a", "a route whose simulations fail is dropped"
    sales.sandbox = False
    assert sales.route(PAIR) is None


async def test_a_quote_from_a_pool_that_fell_before_the_oracle_is_not_reused():
    sales = Sales(DEX, optional={"a": Plugin("a", 1_900)})
    sales.sandbox = True
    reader = BlockReader(NoPools(), SimpleNamespace(ref=BlockRef(1, 1, b""), timestamp=1))
    assert (await sales.depth({PAIR: 10**18}, ASSETS, reader, needed=False))[0].points
    assert sales.cached({PAIR: 10**18}, 2) is None


async def test_a_route_whose_quote_fails_has_no_proceeds():
    route, sales = Plugin("a", 1), Sales(DEX)
    route.quote = None
    assert await sales.search(route, (SOLD.token, BOUGHT.token), [1, 2], None, "source") == []
    assert "TypeError" in sales.problems["route a"]


def test_no_quote_is_needed_for_nothing_or_for_the_debt_token_itself():
    assert Sales(DEX).cached({PAIR: 0, (PAIR[1], PAIR[1]): 5}, 1) == ()


def test_a_package_adds_a_source(monkeypatch):
    entries = [
        EntryPoint("mine", f"{__name__}:Plugin", ENTRY_POINT_GROUP),
        EntryPoint("bad", "no.such:x", ENTRY_POINT_GROUP),
    ]
    monkeypatch.setattr(
        sources, "entry_points", lambda group, name="": [e for e in entries if name in ("", e.name)]
    )
    assert isinstance(sources.sources_of(DEX, {"mine": {}})["mine"], Plugin)
    for table, message in (
        ({"bad": {}}, "cannot be loaded"),
        ({"other": {}}, "choose from bad, mine, zerox"),
        ({"zerox": {"key": "x"}}, "unknown field"),
        (["zerox"], "table of tables"),
    ):
        with pytest.raises(ValueError, match=message):
            sources.sources_of(DEX, table)


async def test_the_only_deep_route_is_tried_again_soon_after_its_failures():
    deep, tiny = Plugin("deep", 1_990), Plugin("tiny", 1_995)
    quote = tiny.quote

    async def small_sizes_only(sizes, reader):
        return [
            n * (size < 10**16) for size, n in zip(sizes, await quote(sizes, reader), strict=True)
        ]

    tiny.quote, sales = small_sizes_only, Sales(DEX, optional={"a": deep, "b": tiny})
    sales.sandbox = True

    async def routes_at(now_s):
        head = SimpleNamespace(ref=BlockRef(1, now_s, b""), timestamp=now_s)
        await sales.depth({PAIR: 10**18}, ASSETS, BlockReader(NoPools(), head))
        return [sales.route(PAIR, amount).name for amount in (10**15, 10**18)]

    assert await routes_at(1) == ["tiny", "deep"], "the size decides"
    for _ in range(2):
        sales.note_result(PAIR, 10**18, succeeded=False)
    assert (await routes_at(2), await routes_at(11)) == (["tiny", "tiny"], ["tiny", "deep"])


async def test_the_last_deep_route_does_not_rest_for_long():
    prices = {"first": 1_990, "second": 1_980, "poor": 500}
    sales = Sales(DEX, optional={name: Plugin(name, price) for name, price in prices.items()})
    sales.sandbox = True

    async def route_at(now_s):
        head = SimpleNamespace(ref=BlockRef(1, now_s, b""), timestamp=now_s)
        await sales.depth({PAIR: 10**18}, ASSETS, BlockReader(NoPools(), head))
        return sales.route(PAIR, 10**18).name

    await route_at(1)
    for _ in range(4):
        sales.note_result(PAIR, 10**18, succeeded=False)
    assert (await route_at(2), await route_at(11)) == ("poor", "second")
