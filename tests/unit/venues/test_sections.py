"""The sections of Aave v3 and Morpho Blue: their checks, and the venues that they open."""

import msgspec
import pytest

from keeper.common.units import symbol
from keeper.venues.aave_v3 import section as aave
from keeper.venues.morpho_blue import section as morpho
from keeper.venues.perpetual_v2.section import PerpSection
from keeper.venues.swaps import uniswap_v3
from tests.support.protocols.stub_lenders import (
    BLUE,
    BOB,
    CHAIN,
    DATA,
    FACTORY,
    KEEPER,
    ORACLE,
    POOL,
    QUOTER,
    ROUTER,
    USDC_TOKEN,
    WETH_TOKEN,
    StubAave,
    StubChain,
    StubUniswap,
)


def hexed(**addresses):
    return {name: "0x" + address.hex() for name, address in addresses.items()}


SELLING = hexed(oracle=ORACLE, router=ROUTER, quoter=QUOTER)
AAVE = SELLING | hexed(pool=POOL, data=DATA) | {"coin": "WETH", "sales": "all"}
TOKENS = hexed(WETH=WETH_TOKEN, USDC=USDC_TOKEN)
MORPHO = SELLING | hexed(blue=BLUE, coin=WETH_TOKEN)


def aave_spec(**changes):
    return aave.parse(CHAIN, msgspec.convert(AAVE | changes, aave.AaveSection))


def morpho_spec(**changes):
    return morpho.parse(CHAIN, msgspec.convert(MORPHO | changes, morpho.MorphoSection))


@pytest.fixture
def chain():
    chain = StubUniswap(StubAave(StubChain()).chain).chain
    chain.on(BLUE, "isIrmEnabled(address)", 0)
    return chain


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"sales": "All"}, "neither"),
        ({"sales": "some"}, "neither"),
        ({"router": None}, "router is missing"),
        ({"quoter": None}, "quoter is missing"),
        ({"shares_ppm": 10**6}, "must be from 0 to"),
        ({"shares_ppm": -1}, "must be from 0 to"),
        ({"shares_ppm": 0, "sales": []}, "shares_ppm needs sales"),
        ({"routes": {"zerox": {}}, "sales": []}, "routes needs sales"),
        ({"tokens": TOKENS, "coin": "DAI"}, "not listed in tokens"),
        ({"tokens": TOKENS, "sales": ["WETH DAI 500"]}, "names a token that is not listed"),
        ({"tokens": TOKENS, "sales": ["WETH USDC"]}, "SOLD BOUGHT FEE"),
        ({"tokens": TOKENS, "sales": ["WETH USDC 500 1"]}, "SOLD BOUGHT FEE"),
    ],
)
def test_a_wrong_aave_section_names_its_fault(changes, error):
    with pytest.raises(ValueError, match=error):
        aave_spec(**changes)


async def test_an_aave_venue_sells_along_the_pool_that_the_operator_chose(chain):
    spec = aave_spec(tokens=TOKENS, sales=["WETH USDC 3000"], shares_ppm=0, **hexed(morpho=BLUE))
    assert (spec.morpho, spec.shares_ppm, aave_spec().morpho) == (BLUE, 0, b"")
    sales = (await aave.open_aave(spec, chain, KEEPER))._sales
    path = uniswap_v3.encode_path((WETH_TOKEN, USDC_TOKEN), (3_000,))
    assert sales.path((symbol("WETH"), symbol("USDC"))) == path
    assert (sales.hubs, sales.dex.is_router02) == ((WETH_TOKEN, USDC_TOKEN), True)
    assert (await aave.open_aave(aave_spec(sales=[]), chain, KEEPER))._sales is None
    with pytest.raises(ValueError, match="coin 'DAI' is not a reserve"):
        await aave.open_aave(aave_spec(coin="DAI"), chain, KEEPER)


def test_morphos_allowlist_is_a_list_or_comma_separated_text():
    ids = ["0x" + "AB" * 32, "cd" * 32]
    for markets in (ids, " , ".join(ids)):
        spec = morpho_spec(markets=markets, **hexed(vaults=BOB, pre_liquidations=FACTORY))
        assert spec.markets == {b"\xab" * 32, b"\xcd" * 32}
        assert (spec.vaults, spec.factory, spec.dollar) == ((BOB,), FACTORY, b"")
    assert (morpho_spec().markets, morpho_spec().vaults) == (frozenset(), ())


@pytest.mark.parametrize("markets", [[], "", "a" * 63, "a" * 65, "g" * 64])
def test_an_empty_allowlist_or_a_wrong_id_is_refused(markets):
    with pytest.raises(ValueError, match="not a market id" if markets else "leave the key out"):
        morpho_spec(markets=markets)


async def test_a_morpho_venue_opens_only_if_its_contracts_answer(chain):
    venue = await morpho.open_morpho(morpho_spec(**hexed(dollar=USDC_TOKEN)), chain, KEEPER)
    assert (venue._sales.hubs, venue._sales.dex.is_router02) == ((WETH_TOKEN, USDC_TOKEN), True)
    with pytest.raises(ValueError, match="does not answer as Morpho Blue"):
        await morpho.open_morpho(morpho_spec(**hexed(blue=BOB)), chain, KEEPER)
    chain.tokens[WETH_TOKEN].price = 0
    with pytest.raises(ValueError, match="has no price"):
        await morpho.open_morpho(morpho_spec(), chain, KEEPER)


@pytest.mark.parametrize("section", [aave.AaveSection, morpho.MorphoSection, PerpSection])
def test_a_section_cannot_be_changed_after_it_was_checked(section):
    assert section.__struct_config__.frozen
