"""The cash of a Morpho Vault V2 includes what its liquidity adapter can withdraw."""

from types import SimpleNamespace

import pytest
from eth_abi.abi import encode

from keeper.chain.port import Call, Simulation
from keeper.common.abi import balance_of, calldata, word
from keeper.common.hashing import keccak
from keeper.guard.loans.liquidity import compare
from keeper.guard.orders.funding.vault_cash import read_vault_cash
from keeper.guard.orders.funding.watched import OrderRehearsal, OrderView, WatchedOrder
from keeper.guard.orders.model import Funds, SignedProtectOrder, Source
from keeper.guard.orders.reads import standing_read
from keeper.venues.loans.balances import ChainFunds
from tests.unit.guard.setup.sample_funds import KEEPER, USD, in_vault, planned, planner

USDC, VAULT, ADAPTER, INNER = (bytes([byte]) * 20 for byte in range(1, 5))
BLOCK, PARAMETERS = 7, bytes(range(160))
NAMED = Call(VAULT, calldata("liquidityAdapter()"))


class ViewReader(dict):
    head = SimpleNamespace(ref=SimpleNamespace(number=BLOCK))

    async def __call__(self, calls):
        return [self.get(call, b"") for call in calls]


def market(cash):
    totals, key = encode(["uint256"] * 3, [10**5, 10**11, 10**5 - cash]), keccak(PARAMETERS)
    return {
        Call(ADAPTER, calldata("morpho()")): word(INNER),
        Call(INNER, calldata("market(bytes32)", key)): totals,
        Call(INNER, calldata("position(bytes32,address)", key, ADAPTER)): (10**10).to_bytes(32),
    }


def older_vault(cash):
    return {
        Call(ADAPTER, calldata("morphoVaultV1()")): word(INNER),
        Call(INNER, calldata("maxWithdraw(address)", ADAPTER)): min(cash, 10**4).to_bytes(32),
    }


@pytest.mark.parametrize("adapted", [market, older_vault])
async def test_only_cash_below_the_simulated_amount_is_a_loss(adapted):
    views = {
        Call(USDC, balance_of(VAULT)): (100).to_bytes(32),
        NAMED: word(ADAPTER),
        Call(VAULT, calldata("liquidityData()")): encode(["bytes"], [PARAMETERS]),
    }
    reader = ViewReader(views | adapted(50_000))
    cash = await read_vault_cash(Funds(Source.SHARES, USDC, VAULT), reader)
    assert cash.simulated == 10_100, "the adapter can withdraw only its own supply"

    def is_lost(changes, block=BLOCK):
        return bool(compare([cash.for_cash(5_000, 5_000)], block, reader | changes, 0)[0])

    assert not is_lost(adapted(4_900))
    assert is_lost(adapted(4_899))
    assert is_lost({NAMED: word(INNER)})
    assert not is_lost(adapted(0), BLOCK - 1), "the simulation is newer than that reading"


async def test_the_orders_own_withdrawal_is_no_loss() -> None:
    (plan,) = planned(planner(in_vault(12_000)))
    watched, funds = WatchedOrder(SignedProtectOrder(plan.order), KEEPER), plan.order.terms.funds
    idle = Call(funds.asset, balance_of(funds.share))

    def view(cash: int, spent: int) -> OrderView:
        views = dict.fromkeys(watched.calls, Simulation(True, bytes(32)))
        standing = encode(["uint256"] * 4, [0, 1, spent * USD, spent * USD])
        views[standing_read(watched.signed)] = Simulation(True, standing)
        outputs = dict.fromkeys(measure.calls, b"") | {idle: (cash * USD).to_bytes(32)}
        return watched.view(ChainFunds(BLOCK, error="", views=views, liquidity=outputs))

    measure = await read_vault_cash(funds, ViewReader({idle: (12_000 * USD).to_bytes(32)}))
    watched.rehearsal = OrderRehearsal(liquidity=(measure.for_cash(10_000 * USD, 10_000 * USD),))
    watched.rehearsed_view = view(12_000, spent=0)
    assert not view(7_000, spent=5_000).liquidity_loss
    assert view(7_000, spent=0).liquidity_loss == "its vault has less cash"
    assert view(4_999, spent=5_000).liquidity_loss == "its vault has less cash"
