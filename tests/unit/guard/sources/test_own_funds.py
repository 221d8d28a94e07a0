"""Repayments with the keeper's tokens: their price, their approvals, and reserved balances."""

from types import SimpleNamespace

import pytest

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Fees
from keeper.common.abi import decode_output
from keeper.common.units import USD
from keeper.guard.sources.own_funds import OwnFunds
from keeper.transactions.reservations import Reservation, TokenUse
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.guard.loan_sources import SourceEnv
from tests.support.guard.memory_chains import GWEI, HOME, POOL, USDC

DEBT = TokenPosition(USDC, "USDC", 6, 1_000 * USD, 10**8)
POSITION = Position(bytes(20), HOME, 1_050_000, (DEBT,), (), 50_000)
CALL = BridgeCall(HOME, POOL, b"rescue")


@pytest.fixture
def env():
    env = SourceEnv(market=SimpleNamespace(repay=lambda *_: CALL))
    env.hold(HOME, tokens={USDC: 1_000 * USD})
    return env


def reserve(env, dollars, use=TokenUse.DUTY):
    env.balances.reservations.register(use, lambda _: [Reservation(b"order", USDC, dollars * USD)])


async def repayments(env, count, allowance=0):
    """Prepare some repayments of $100 on a chain without the helper."""
    source = OwnFunds(env.services)
    at_the_pool, _ = source.reads({}, [(USDC, POOL)])
    (offer,) = env.offers(source, POSITION, {at_the_pool: allowance.to_bytes(32)})
    return await source.prepare([env.draft(offer, 100 * USD)] * count, env.reading)


def approved(rescue):
    return [decode_output(("address", "uint256"), call.data[4:])[1] for call in rescue.sends[:-1]]


@pytest.mark.parametrize(
    ("allowance", "approvals"),
    [(0, [100 * USD]), (100 * USD - 1, [0, 100 * USD]), (100 * USD, [])],
)
async def test_a_repayment_is_approved_unless_the_allowance_covers_it(env, allowance, approvals):
    (rescue,) = await repayments(env, 1, allowance)
    assert (approved(rescue), rescue.sends[-1]) == (approvals, CALL)
    assert env.balances.reservations.reserved(HOME, 0) == {USDC: 100 * USD}


async def test_two_repayments_do_not_rely_on_the_same_allowance(env):
    rescues = await repayments(env, 2, 100 * USD)
    assert [approved(rescue) for rescue in rescues] == [[], [0, 100 * USD]]


async def test_a_repayment_leaves_the_tokens_that_others_have_reserved(env):
    reserve(env, 940)
    first, second = await repayments(env, 2)
    assert (first.units, second) == (60 * USD, "no USDC is left")


@pytest.mark.parametrize(("use", "left"), [(TokenUse.DUTY, 300), (TokenUse.RESCUE, 1_000)])
def test_the_guard_plans_without_the_tokens_that_others_have_reserved(env, use, left):
    reserve(env, 700, use)
    (offer,) = env.offers(OwnFunds(env.services), POSITION)
    assert (offer.reserve.value, offer.terms.unusable) == (left * USD, "")


def test_the_guard_says_that_its_funds_are_reserved(env):
    reserve(env, 1_000)
    (offer,) = env.offers(OwnFunds(env.services), POSITION)
    assert "is reserved for standby duties" in offer.terms.unusable


@pytest.mark.parametrize(
    ("amsterdam", "gas"), [(False, 57_239 + 272_888), (True, 159_639 + 344_263)]
)
async def test_a_repayment_is_priced_by_the_chains_gas_schedule(env, amsterdam, gas):
    async def fees():
        return Fees(GWEI, 0, amsterdam=amsterdam)

    env.balances.chains[HOME] = SimpleNamespace(fees=fees)
    env.balances.track(HOME, USDC)
    env.hold(HOME, native=400_000 * GWEI, read_at=0)
    await env.balances.refresh(HOME)
    (offer,) = env.offers(OwnFunds(env.services), POSITION)
    assert offer.terms.fixed_cost == 3 * gas, "a gwei costs 3 µUSD"
    assert ("lacks gas" in offer.terms.unusable) == amsterdam
