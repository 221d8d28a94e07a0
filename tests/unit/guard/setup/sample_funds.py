"""An owner's loan and funds, and the orders that `keeper guard add` plans for them."""

from dataclasses import replace
from decimal import Decimal
from types import SimpleNamespace

from keeper.bridges import known
from keeper.guard.discovery.funds import FoundFunds, FundsKind, OwnerFunds
from keeper.guard.orders.model import Loan
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.guard.setup.plan import OrderOptions, OrderPlanner
from keeper.guard.setup.routes import routes_to_chain
from keeper.venues.loans.position import Position, TokenPosition

BASE, ARBITRUM, USD = 8453, 42161, 10**6
OWNER, KEEPER, POOL, VAULT, A_TOKEN, WBTC = (bytes([number]) * 20 for number in range(1, 7))
ACCOUNT = GuardedAccount(OWNER, "base", GuardSettings(10**6, 1_500_000, 10_000 * USD))
OPTIONS = OrderOptions((), (), 0, 0, 0, 10_000, (KEEPER,), False, 180, "", Decimal(0))
SETTINGS = SimpleNamespace(
    bridges={
        asset + kind: known.section(kind, asset, (BASE, ARBITRUM))
        for kind, asset in (
            ("across", "USDC"),
            ("across", "USDT"),
            ("across", "WETH"),
            ("cctp", "USDC"),
        )
    },
    exchanges={},
    venues={},
)


def token(symbol, dollars, chain=BASE):
    decimals, price = {"WETH": (18, 2_000), "WBTC": (8, 50_000)}.get(symbol, (6, 1))
    address, units = known.tokens(chain).get(symbol, WBTC), dollars * 10**decimals // price
    return TokenPosition(address, symbol, decimals, units, price * 10**8, 830_000)


def held(symbol, dollars, chain=BASE, /, **changes):
    asset = token(symbol, dollars, chain)
    funds = OwnerFunds(
        chain, FundsKind.TOKEN, asset.token, symbol, asset.amount, asset, asset.amount
    )
    return replace(funds, priced_by=(POOL,), **changes)


def in_vault(dollars, **changes):
    return held("USDC", dollars, kind=FundsKind.VAULT, token=VAULT, symbol="steak", **changes)


def planner(*funds, **options):
    position = Position(
        OWNER, BASE, 1_383_333, (token("USDC", 12_000),), (token("WETH", 20_000),), protocol="Aave"
    )
    empty = [held(symbol, 0) for symbol in ("USDC", "USDT")]
    empty = [one for one in empty if one.token not in (other.token for other in funds)]
    found = FoundFunds([*funds, *empty], {BASE: False, ARBITRUM: False})
    return OrderPlanner(
        ACCOUNT, replace(OPTIONS, **options), position, Loan(POOL, OWNER), found, OWNER,
        routes_to_chain(SETTINGS, ACCOUNT, BASE), {BASE: 0, ARBITRUM: 3}, 1_800_000_000,
    )  # fmt: skip


def planned(plans, text="auto"):
    return plans.funding_orders(plans.chosen(text))
