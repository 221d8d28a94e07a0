"""When the quote of an unwind order is renewed, and how a sale is sized."""

from contextlib import closing
from dataclasses import dataclass, field, replace
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call
from keeper.common.storage.store import Store
from keeper.common.units import NO_DEBT, USD
from keeper.guard.sources.unwind_order import UnwindOrders
from keeper.guard.store import GuardStore
from keeper.guard.unwind.order import SignedOrder, UnwindOrder
from keeper.guard.unwind.quote import UnwindQuote
from keeper.guard.unwind.routes import SaleOffer
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.guard.loan_sources import SourceEnv
from tests.support.guard.memory_chains import HOME, POOL, USDC, WETH

WAD = 10**18
ORDER = UnwindOrder(bytes(20), WETH, USDC, 1_100_000, 1_302_000, 100, 2**40, 2, 10**12)
DEBT = TokenPosition(USDC, "USDC", 6, 1_000 * USD, 10**8)


def loan(health_ppm, *, dollars=2_000, held=10 * WAD, debts=(DEBT,)):
    collateral = TokenPosition(WETH, "WETH", 18, held, dollars * 10**8, 830_000)
    return Position(bytes(20), HOME, health_ppm, debts, (collateral,))


@dataclass(frozen=True)
class RecordingQuote(UnwindQuote):
    """Sells up to $5,000 without a route, and records each attempt."""

    attempts: list = field(default_factory=list)

    def max_repay(self, position):
        return 5_000 * USD

    async def calls(self, position, amount, attempt=None):
        self.attempts.append(attempt)
        return (BridgeCall(HOME, POOL, b"sale"),)


class OrderEnv(SourceEnv):
    """One stored order, whose check gives `quote`. `checked` has the block of each check."""

    def __init__(self, order=ORDER, **quoted):
        market = Mock(AaveMarket, cash_reads=lambda token: [Call(token)], chain=0, dex=0, routes=0)
        super().__init__(market=market)
        signed, self.checked, self.meanwhile = SignedOrder(order, b"", POOL, WETH), [], None
        offers = (SaleOffer(DEBT.amount, 2_000, POOL),)
        self.quote = RecordingQuote(HOME, signed, offers=offers, **quoted)
        self.source = UnwindOrders(self.services, self.check)
        self.store(signed)

    def store(self, signed):
        with closing(GuardStore(Store(":memory:"))) as store:
            store.save_account(self.account)
            if signed:
                store.save_order(self.account, signed)
            self.source.load(store)

    async def check(self, *arguments):
        self.checked.append(arguments[-1])
        if self.meanwhile:
            self.offers(self.source, self.meanwhile)
        return self.quote

    async def read(self, position, at_s=0, outputs=None):
        """Read the loan, renew its quote if that is due, and return its offer."""
        self.clock.elapsed_s = at_s
        self.hold(HOME, number=7 + at_s)
        self.offers(self.source, position, outputs)
        await self.source.refresh()
        (offer,) = self.offers(self.source, self.meanwhile or position, outputs)
        return offer

    async def sell(self, offer, dollars=100):
        (rescue,) = await self.source.prepare([self.draft(offer, dollars * USD)], self.reading)
        return rescue


@pytest.mark.parametrize(
    ("reason", "health", "seconds", "renewed"),
    [
        ("", 1_300_000, 3_000, False),
        ("", 1_140_000, 60, True),
        ("too expensive", 1_400_000, 9, False),
        ("too expensive", 1_400_000, 10, True),
        ("too expensive", 1_300_000, 0, True),  # the oracle has caught up with the pool
    ],
)
async def test_an_order_is_quoted_again_near_its_trigger_or_after_a_price_move(
    reason, health, seconds, renewed
):
    env = OrderEnv(reason=reason)
    await env.read(loan(1_400_000))
    await env.read(loan(health), seconds)
    assert env.checked == [7, 7 + seconds][: 1 + renewed]


async def test_a_quote_is_dropped_if_the_collateral_changed_during_the_request():
    env = OrderEnv()
    env.meanwhile = replace(loan(1_400_000), withdraw_first=("D",))
    assert (await env.read(loan(1_400_000))).is_unchecked
    assert not (await env.read(env.meanwhile)).is_unchecked


@pytest.mark.parametrize(
    ("reason", "price", "seconds", "renewed"),
    [
        ("", 2_080, 10, False),
        ("", 2_120, 10, True),
        ("too expensive", 2_020, 5, True),
        ("", 2_000, 30, True),  # the pool may have left the oracle's price
    ],
)
async def test_a_hedge_order_without_debt_is_quoted_again_after_a_price_move(
    reason, price, seconds, renewed
):
    env = OrderEnv(replace(ORDER, max_sold=1), reason=reason)
    await env.read(loan(NO_DEBT, debts=()))
    await env.read(loan(NO_DEBT, dollars=price, debts=()), seconds)
    assert len(env.checked) == 1 + renewed


@pytest.mark.parametrize(
    ("read", "value", "quotes"),
    [(0, 0, 2), (1, 2**32, 2), (2, WAD, 2), (3, 0, 2), (2, 99 * WAD, 1)],
    ids=["approval", "cancellation", "collateral's cash", "debt's cash", "enough cash"],
)
async def test_a_change_that_can_stop_an_order_renews_its_quote(read, value, quotes):
    env = OrderEnv()
    reads = env.source.reads({env.account.key: env.market}, ())
    outputs = dict.fromkeys(reads, (100 * WAD).to_bytes(32))
    for at_s in (0, 15, 30):
        await env.read(loan(1_400_000), at_s, outputs)
        outputs[reads[read]] = value.to_bytes(32)
    assert len(env.checked) == quotes


async def test_quick_retries_do_not_postpone_the_new_quote():
    env = OrderEnv()
    for at_s in (0, 2, 4):
        await env.sell(await env.read(loan(1_090_000), at_s))
    assert len(env.checked) == 2


async def test_a_sale_that_is_not_bound_to_its_quote_is_logged_once():
    env = OrderEnv(unbound="no flash loans")
    with capture_logs() as logs:
        for at_s in (0, 60):
            await env.read(loan(1_140_000), at_s)
    assert [entry["cause"] for entry in logs] == ["no flash loans"]


@pytest.mark.parametrize(
    ("left_s", "unusable", "warning"),
    [
        (8 * 86_400, "", ""),
        (172_000, "", "the unwind order expires in 47 h"),
        (-1, "the order has expired", ""),
    ],
)
async def test_only_its_expiry_degrades_a_working_order_without_the_sandbox(
    left_s, unusable, warning
):
    env = OrderEnv(unbound="no flash loans")
    env.hold(HOME, timestamp=ORDER.until - left_s)
    terms = (await env.read(loan(1_400_000))).terms
    assert (terms.unusable, terms.expiry, terms.warning) == (unusable, warning, "")


async def test_attempts_make_a_sale_more_urgent_until_collateral_is_sold():
    env = OrderEnv()
    for held in (9, 9, 9, 8):
        await env.sell(await env.read(loan(2_000_000, held=held * WAD)))
    assert [attempt.urgency for attempt in env.quote.attempts] == [0, 1, 2, 0]


@pytest.mark.parametrize(("health", "urgency"), [(1_090_000, 0), (1_049_000, 2), (1_010_000, 3)])
async def test_a_first_sale_is_more_urgent_the_nearer_the_liquidation_is(health, urgency):
    env = OrderEnv()
    await env.sell(await env.read(loan(health)))
    assert [attempt.urgency for attempt in env.quote.attempts] == [urgency]


@pytest.mark.parametrize(("asked", "sold"), [(100, 100), (3_000, 3_000), (9_000, 5_000)])
async def test_a_sale_is_limited_by_its_quote(asked, sold):
    env = OrderEnv()
    assert (await env.sell(await env.read(loan(1_050_000)), asked)).amount == sold * USD


async def test_a_sale_whose_order_was_withdrawn_is_not_prepared():
    env = OrderEnv()
    offer = await env.read(loan(1_050_000))
    env.store(None)
    assert await env.sell(offer) == "the order was withdrawn"
