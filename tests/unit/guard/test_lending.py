"""A lending chain's approvals, fee caps, unwind sizes and suspected liquidations."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.bridges.port import BridgeCall
from keeper.common.abi import decode_output
from keeper.guard.balances import ChainFunds
from keeper.guard.funding import repay_id
from keeper.guard.lending import LendingChain
from keeper.guard.position import Position, TokenPosition
from keeper.guard.rescue import Rescue, RescueMethod

CHAIN, ACCOUNT, USDC, POOL, USD = 1, b"account", b"\x01" * 20, b"\x02" * 20, 10**6
DEBT = TokenPosition(USDC, "USDC", 6, 1_000 * USD, 10**8)
POSITION = Position(bytes(20), CHAIN, 1_050_000, (DEBT,), (), 50_000)
CALL = BridgeCall(CHAIN, POOL, b"rescue")


def lending(allowance=0, quote=None):
    """Return a chain without the repayment helper, where one wei is worth one µUSD."""
    services = SimpleNamespace(
        routes=None,
        balances=SimpleNamespace(to_wei=lambda chain, value: value),
        tracker=SimpleNamespace(deadline=lambda chain: 0),
        order_quotes=SimpleNamespace(use=lambda account: quote),
    )
    venue = LendingChain(CHAIN, services)
    venue._funds = ChainFunds(tokens={USDC: 1_000 * USD})
    venue._positions[ACCOUNT] = SimpleNamespace(contract=POOL, repay=lambda *_: CALL), POSITION
    venue._allowances[USDC, POOL] = allowance
    return venue


def draft(method, dollars):
    return Rescue(b"id", ACCOUNT, method, dollars * USD, 0, "", 0, 0).changed(source=repay_id(USDC))


def approved(rescue):
    return [decode_output(("address", "uint256"), call.data[4:])[1] for call in rescue.sends[:-1]]


@pytest.mark.parametrize(
    ("allowance", "approvals"),
    [(0, [100 * USD]), (100 * USD - 1, [0, 100 * USD]), (100 * USD, [])],
)
async def test_a_repayment_is_approved_unless_the_allowance_covers_it(allowance, approvals):
    (rescue,) = await lending(allowance).prepare([draft(RescueMethod.REPAY, 100)])
    assert (approved(rescue), rescue.sends[-1]) == (approvals, CALL)


async def test_two_repayments_do_not_rely_on_the_same_allowance():
    rescues = await lending(100 * USD).prepare([draft(RescueMethod.REPAY, 100)] * 2)
    assert [approved(rescue) for rescue in rescues] == [[], [0, 100 * USD]]


@pytest.mark.parametrize(
    ("asked", "sold", "fee_cap"), [(100, 100, 50), (3_000, 3_000, 100), (9_000, 5_000, 200)]
)
async def test_the_fee_cap_is_the_penalty_or_a_twentieth_of_the_sale_beyond_the_debt(
    asked, sold, fee_cap
):
    async def calls(position, units):
        return (CALL,)

    quote = SimpleNamespace(
        reason="", debt_of=lambda _: DEBT, max_repay=lambda _: 5_000 * USD, calls=calls
    )
    (rescue,) = await lending(quote=quote).prepare([draft(RescueMethod.UNWIND, asked)])
    assert (rescue.amount, rescue.fee_cap) == (sold * USD, fee_cap * USD)


async def test_an_unwind_whose_order_was_withdrawn_is_not_prepared():
    assert await lending().prepare([draft(RescueMethod.UNWIND, 100)]) == ["the order was withdrawn"]


@pytest.mark.parametrize(("debt", "held", "suspects"), [(9, 9, 1), (9, 10, 0), (10, 9, 0)])
def test_a_liquidation_is_suspected_only_if_debt_and_collateral_both_fell(debt, held, suspects):
    def reading(debt, held):
        debts, collaterals = (replace(DEBT, amount=debt),), (replace(DEBT, amount=held),)
        return {ACCOUNT: (None, replace(POSITION, debts=debts, collaterals=collaterals))}

    chain = lending()
    chain._positions = reading(debt, held)
    chain._note_possible_liquidations(reading(10, 10), 7)
    assert len(chain._possibly_liquidated) == suspects


@pytest.mark.parametrize("block", [1_000, 1_201, 2_000])
async def test_a_liquidation_during_an_outage_is_found_once_in_pages(block):
    class Market:
        contract, liquidation_topic = POOL, b"topic"

        def liquidated(self, event):
            return POSITION.owner

    async def by_number(numbers):
        return [SimpleNamespace(ref=number) for number in numbers]

    async def history(addresses, first, last, topics):
        assert last - first <= 200
        return [SimpleNamespace(transaction=b"\xab")] if first <= block <= last else []

    chain, market = lending(), Market()
    chain._services.balances.chains = {CHAIN: SimpleNamespace(by_number=by_number, history=history)}
    chain._funds = ChainFunds(number=2_000)
    chain._positions = {ACCOUNT: (market, replace(POSITION, debts=()))}
    before = replace(POSITION, collaterals=(DEBT,))
    chain._note_possible_liquidations({ACCOUNT: (market, before)}, 1_000)
    for _ in range(6):
        await chain.find_liquidations()
    (event,) = chain._liquidations
    assert event.detail.endswith("before transaction 0xab")
    assert not chain._possibly_liquidated
