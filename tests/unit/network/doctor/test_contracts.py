"""`keeper doctor` shows the founder's choices that a proven address does not judge."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from keeper.common.units import symbol
from keeper.contracts import encode_call
from keeper.margin.breaker import chain_scope
from keeper.network.deploy.creation import Arguments, Delays
from keeper.network.deploy.provenance import has_code
from keeper.network.doctor.contracts import (
    check_breaker,
    describe_arguments,
    grade_guard,
    unlimited_assets,
)
from keeper.settings.network import Feed
from keeper.snapshot.clearing.outflow import token_scope
from tests.support.models.orders import CURRENT


def test_the_published_delays_and_the_hourly_limit_are_shown():
    honest = Arguments(b"\1" * 20, Delays.production(), venue=False, markets=(), prices={})
    planted = replace(honest, delays=Delays(exit=0), hourly=0)
    texts = [
        describe_arguments(replace(CURRENT.chains[0], arguments=arguments.publish()))
        for arguments in (honest, planted)
    ]
    assert "above $10,000,000 an hour wait 7,200 s, an exit 1,209,600 s" in texts[0]
    assert "above an unlimited amount an hour wait 30 s, an exit 0 s" in texts[1]


CHAIN = replace(CURRENT.chains[0], feeds=(Feed(symbol("ETH-USD"), bytes(20)),))


@pytest.mark.parametrize(
    "scope", [chain_scope(CHAIN.id), symbol("ETH-USD"), token_scope(CHAIN.tokens[0].address)]
)
async def test_a_curse_of_one_scope_is_reported(scope):
    cursed = "0x" + encode_call("Breaker", "level", scope, 2).hex()

    async def call(method, request, block):
        return f"0x{3 * (request['data'] == cursed):064x}"

    spec = replace(CURRENT, chains=(CHAIN, *CURRENT.chains[1:]))
    assert "withdraw cursed for " in (await check_breaker(call, spec, CHAIN, bytes(20))).message


@pytest.mark.parametrize(("limit", "text"), [(0, "has no limit for"), (1, "limits the vault")])
async def test_a_guard_is_limited_only_if_limits_are_set(limit, text):
    async def call(method, request, block):
        return "0x" + f"{limit:064x}" * 7

    unlimited = await unlimited_assets(call, CHAIN, bytes(20))
    assert text in grade_guard(CHAIN.id, bytes(20), True, unlimited).message


async def test_a_null_answer_does_not_prove_that_a_contract_exists():
    with pytest.raises(ValueError, match="expected hex data"):
        await has_code(AsyncMock(return_value=None), bytes(20))
