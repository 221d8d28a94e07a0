"""The set-up quotes a swap before it relies on one."""

from types import SimpleNamespace

import pytest

from keeper.guard.orders.model import PRICE_SCALE
from keeper.guard.orders.typed_data import contract_address
from keeper.guard.setup import swap_routes
from keeper.guard.setup.advice import AccountNeed
from keeper.venues.loans.position import TokenPosition
from tests.support.protocols.stub_lenders import DEX, StubChain, StubUniswap, Token
from tests.unit.guard.setup.owner import Owner
from tests.unit.guard.setup.sample_funds import held, token

GUARD = SimpleNamespace(settings=None, session=SimpleNamespace(chains=dict))
PRICE = "price((address,address,bytes32),address,address,address)"
USDC, WBTC, WETH = token("USDC", 0), token("WBTC", 0), token("WETH", 0)


@pytest.fixture
def chain(monkeypatch: pytest.MonkeyPatch) -> StubChain:
    """The chain of the venue `base`."""
    chain = StubUniswap(StubChain()).chain
    market = SimpleNamespace(chain=chain, dex=DEX, routes=())
    monkeypatch.setattr(swap_routes, "Markets", lambda *_: {"base": market})
    return chain


def list_pair(
    chain: StubChain, sold: TokenPosition, bought: TokenPosition, *, has_pool: bool
) -> None:
    """Give two tokens an oracle's price, and possibly a pool."""
    chain.on(contract_address(), PRICE, bought.units(sold.value_of(PRICE_SCALE)))
    for one in (sold, bought) if has_pool else ():
        chain.add_token(one.token, Token(one.symbol, one.decimals, one.price))


@pytest.mark.parametrize("has_pool", [True, False])
async def test_an_order_keeps_its_debt_only_without_a_route(
    chain: StubChain, has_pool: bool
) -> None:
    owner = Owner(held("USDC", 200_000), held("WBTC", 0))
    owner.sign()
    assert await swap_routes.kept_debts(GUARD, owner.loans["base"], owner.facts.found) == {}
    assert not chain.asked
    owner.borrow(20_000, WBTC=11_000, USDC=1_000)
    list_pair(chain, USDC, WBTC, has_pool=has_pool)
    kept = await swap_routes.kept_debts(GUARD, owner.loans["base"], owner.facts.found)
    assert kept == ({} if has_pool else {USDC.token: USDC.token})


async def advised(owner: Owner, *, is_short: bool = True) -> str:
    need = AccountNeed("base", is_short)
    advice = await swap_routes.advise_with_quote(GUARD, owner.facts, owner.loans["base"], need)
    return f"{advice.remedy.text} {advice.remedy.command}" if advice.remedy else ""


@pytest.mark.parametrize("has_pool", [True, False])
async def test_a_sale_is_advised_only_with_a_route(chain: StubChain, has_pool: bool) -> None:
    owner = Owner(held("USDC", 900), held("WBTC", 0))
    owner.sign()
    owner.borrow(200_000, WBTC=96_000, USDC=10_000)
    list_pair(chain, WETH, WBTC, has_pool=has_pool)
    step = await advised(owner)
    assert step.startswith("Add $")
    assert ("--sell" in step) == has_pool


@pytest.mark.parametrize(("dollars", "is_short"), [(200_000, True), (900, False)])
async def test_advice_without_a_sale_costs_no_request(
    chain: StubChain, dollars: int, is_short: bool
) -> None:
    owner = Owner(held("USDC", 200_000))
    owner.sign()
    owner.borrow(350_000, USDC=220_000)
    owner.funds = (held("USDC", dollars),)
    assert "--sell" not in await advised(owner, is_short=is_short)
    assert not chain.asked
