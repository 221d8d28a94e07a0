"""The steps of an intent on real settlers: opening, filling, and submitting the decisions."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from keeper.common.abi import word
from keeper.contracts.order import OnchainOrder, OrderTerms, ResolvedOrder, resolve
from tests.support.contracts import NETWORK, ContractEnv
from tests.support.flows.net import Net, rolled_back

LIFE_S = 600


@pytest.fixture
def net(deployed: list[ContractEnv]) -> Iterator[Net]:
    with rolled_back(deployed):
        net = Net(deployed)
        net.count_units_as_dollars()
        yield net


def order_terms(net: Net, **changes: Any) -> OrderTerms:
    """Alice gives 100 on the first chain for 90 to carol on the second."""
    here, there = net.envs[0], net.envs[1]
    order = OrderTerms(
        input_token=here.at["DevToken"],
        input_amount=100,
        output_token=word(there.at["DevToken"]),
        output_amount=90,
        recipient=word(there.actor("carol")),
        vault=bytes(32),
        destination_chain=there.chain,
        destination_settler=word(there.at["Intents"]),
    )
    return replace(order, **changes)


def open_order(net: Net, order: OrderTerms, nonce: int = 0) -> ResolvedOrder:
    """Open an order as alice; the id is what Python computes, and the contract agrees."""
    here = net.envs[0]
    onchain_order = OnchainOrder(here.now + LIFE_S, order.encode())
    resolved = resolve(
        *(NETWORK, here.chain, here.at["Intents"]),
        user=here.actor("alice"),
        nonce=nonce,
        order=onchain_order,
    )
    args = (onchain_order.fill_deadline, onchain_order.order_data_type, onchain_order.order_data)
    net.send(0, "Intents", "open", args, sender="alice")
    assert here.call("Intents", "orders", resolved.order_id).values[0][2] == order.input_amount
    return resolved


def fill(net: Net, resolved: ResolvedOrder, data: bytes | None = None, at: int = 1) -> None:
    """Deliver as bob, who wants to be paid at his own address on the origin."""
    origin_data = resolved.fill_instructions[0].origin_data if data is None else data
    payee = word(net.envs[0].actor("bob"))
    net.send(at, "Intents", "fill", resolved.order_id, origin_data, payee, sender="bob")


def submit_outstanding(net: Net) -> list[str]:
    """Submit the outstanding decisions, and return their kinds."""
    net.settle_down()
    kinds = [decision.kind for decision in net.outstanding()]
    for decision in net.outstanding():
        net.bring(decision)
    net.settle_down()
    assert net.outstanding() == ()
    return kinds
