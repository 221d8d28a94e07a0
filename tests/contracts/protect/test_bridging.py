"""Bridge orders on Across's SpokePool and on the stand-ins for CCTP."""

from dataclasses import replace

import pytest

from keeper.guard.adapters.hyperliquid_deposits import FORWARDER, HYPEREVM_DOMAIN, hook_data
from keeper.guard.orders import reads
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.typed_data import digest
from tests.support.guard.order_chain import (
    DAY,
    KEEPER,
    OWNER,
    PROTECT,
    REMOTE,
    REMOTE_DOMAIN,
    STRANGER,
    Delivery,
    refused,
    with_terms,
)
from tests.support.protocols.lending import USD

pytestmark = pytest.mark.anvil
AMOUNT = 10_000 * USD


@pytest.mark.parametrize("funds", ["usdc", "a_usdc", "vault"])
@pytest.mark.parametrize("bridge", ["cctp", "across", "hyperliquid"])
def test_funds_go_only_to_the_owner(chain, deployment, bridge, funds):
    order = deployment.bridging(bridge, funds)
    held, arriving = chain.available(order).usable, AMOUNT - 4 * USD

    logs = chain.bridge(order, AMOUNT, fee=11 * USD, bridge_fee=4 * USD)

    expected = {
        "cctp": Delivery(REMOTE_DOMAIN, chain.owner, arriving),
        "across": Delivery(REMOTE, chain.owner, arriving, refund_to=chain.owner),
        "hyperliquid": Delivery(
            HYPEREVM_DOMAIN, FORWARDER, arriving, FORWARDER, hook_data(chain.owner)
        ),
    }
    assert chain.deliveries(logs) == [expected[bridge]]
    spent = AMOUNT + 11 * USD
    use = reads.Use(chain.owner, digest(order), chain.keeper, AMOUNT, spent, 15 * USD, 1)
    assert reads.used(logs[-1]) == use
    assert held - chain.available(order).usable == pytest.approx(spent, abs=2)
    assert (chain.balance("usdc", KEEPER), chain.balance("usdc", PROTECT)) == (11 * USD, 0)


def test_one_cap_covers_both_fees(chain, deployment):
    order = deployment.bridging("across")
    with refused(OrderProblem.FEE):
        chain.bridge(order, AMOUNT, fee=11 * USD, bridge_fee=4 * USD + 1)
    with refused(OrderProblem.FEE):
        chain.bridge(order, 100 * USD, bridge_fee=2 * USD + 1)
    with refused(OrderProblem.TOO_SMALL):
        chain.bridge(order, 100 * USD - 1)


def test_only_named_executors_bridge(chain, deployment, monkeypatch):
    order = deployment.bridging("cctp")
    with refused(OrderProblem.WRONG_EXECUTOR):
        chain.bridge(order, AMOUNT, STRANGER)
    monkeypatch.setattr(type(order), "__post_init__", lambda _: None)
    with refused(OrderProblem.BAD_ORDER):
        chain.bridge(with_terms(order, executors=()), AMOUNT, STRANGER)
    with refused(OrderProblem.BAD_ORDER):
        chain.bridge(with_terms(order, funds=deployment.funds("collateral")), AMOUNT)
    with refused(OrderProblem.BAD_ORDER):
        chain.bridge(replace(order, bridge=chain.accounts[STRANGER]), AMOUNT)


def test_of_two_keepers_that_saw_the_same_state_one_sends(chain, deployment):
    first, second = deployment.bridging("cctp"), deployment.bridging("across")
    chain.bridge(first, AMOUNT, count=0)
    with refused(OrderProblem.RACE):
        chain.bridge(second, AMOUNT, "puppet", count=0)
    last = reads.last_transfer(chain.output(reads.last_transfer_read(second)))
    assert last == reads.LastTransfer(1, chain.env.now, AMOUNT, digest(first))


@pytest.mark.parametrize("offset_s", [0, 1, DAY // 4 - 1])
def test_the_daily_limit_holds_for_any_24_hours(chain, deployment, offset_s):
    order = deployment.bridging("cctp")
    chain.env.mine(1, DAY - chain.env.now % DAY + offset_s)
    chain.bridge(order, 60_000 * USD)
    chain.env.mine(1, DAY)
    assert chain.standing(order) == reads.Standing(OrderProblem.DAILY_LIMIT, 0, 90_000 * USD)
    with refused(OrderProblem.DAILY_LIMIT):
        chain.bridge(order, 100 * USD, OWNER)
    chain.env.mine(1, DAY // 4 - offset_s)
    chain.bridge(order, 60_000 * USD)


def test_the_total_limit_never_refills(chain, deployment):
    order = deployment.bridging("cctp", "vault")
    for _ in range(3):
        chain.bridge(order, 50_000 * USD)
        chain.env.mine(1, 2 * DAY)
    assert chain.standing(order).problem == OrderProblem.TOTAL_LIMIT
    with refused(OrderProblem.TOTAL_LIMIT):
        chain.bridge(order, 100 * USD)
