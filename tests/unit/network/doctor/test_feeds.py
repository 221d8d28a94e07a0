"""The doctor finds a feed that prices another asset, and a token with other decimals."""

from dataclasses import replace

import pytest

from keeper.chain.rpc import RpcError
from keeper.common.units import symbol
from keeper.network.doctor.contracts import check_feeds, check_tokens
from keeper.node.doctor.finding import Grade
from keeper.settings.network import Feed, Token
from keeper.settings.parameters import Parameters
from tests.support.models.clearing import NETWORK, A, B


@pytest.mark.parametrize(("dollars", "warnings"), [(1, 0), (3_000, 1)])
async def test_a_feed_without_a_description_is_judged_by_its_price(dollars, warnings):
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
    chain = replace(spec.chain(A), feeds=(Feed(symbol("USDC"), b"\1" * 20),))

    async def read(address, name, function):
        if function == "description":
            raise RpcError("node", 3, "execution reverted")
        return (18,) if function == "decimals" else (1, dollars * 10**18, 0, 0, 1)

    assert len(await check_feeds(spec, chain, read)) == warnings


@pytest.mark.parametrize(
    ("listed", "actual", "fails"), [(6, 6, 0), (18, 18, 1), (6, 18, 1), (18, 6, 1)]
)
async def test_a_token_needs_the_decimals_of_its_listing_and_its_asset(listed, actual, fails):
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
    chain = replace(spec.chain(A), tokens=(Token(symbol("USDC"), b"\1" * 20, listed),))

    async def read(address, name, function):
        return (actual,)

    findings = await check_tokens(spec, chain, read)
    assert [finding.grade for finding in findings] == [Grade.FAILURE] * fails
