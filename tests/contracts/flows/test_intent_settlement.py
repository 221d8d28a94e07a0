"""Intents from opening to payment or refund, with real settlers and the attestation rule."""

from dataclasses import replace
from typing import Any

import pytest
from eth_account import Account

from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.contracts.order import GaslessOrder, OnchainOrder, resolve
from keeper.contracts.records.intents import orders
from keeper.margin.breaker import BreakerLevel
from keeper.snapshot.settlement.attest import MAX_PER_VIEW
from tests.contracts.flows.intent_steps import (
    LIFE_S,
    fill,
    net,
    open_order,
    order_terms,
    submit_outstanding,
)
from tests.support.contracts import NETWORK, ContractEnv, Reverted
from tests.support.flows.net import DAY_S, LAG, START_BALANCE, Net

__all__ = ["net"]


@pytest.mark.slow
def test_a_filled_order_pays_the_filler_once(net: Net) -> None:
    resolved = open_order(net, order_terms(net))
    fill(net, resolved)
    assert net.view() == ()  # not final yet
    with pytest.raises(Reverted, match="filled already"):
        fill(net, resolved)
    assert submit_outstanding(net) == ["Filled"]
    assert [net.held(0, who) for who in ("alice", "bob")] == [
        START_BALANCE - 100,
        START_BALANCE + 100,
    ]
    assert [net.held(1, who) for who in ("bob", "carol")] == [
        START_BALANCE - 90,
        START_BALANCE + 90,
    ]
    net.day()
    assert net.view() == ()
    assert net.conserved()


@pytest.mark.parametrize("at", [0, 1])
def test_nothing_is_attested_while_a_chain_is_cursed(net: Net, at: int) -> None:
    resolved = open_order(net, order_terms(net))
    fill(net, resolved)
    net.curse(at)
    assert net.view() == ()
    net.curse(at, BreakerLevel.CLOSED)
    assert submit_outstanding(net) == ["Filled"]


def test_a_signed_order_is_filled_and_paid_like_any_other(net: Net) -> None:
    here, order = net.envs[0], order_terms(net)
    times = {"open_deadline": here.now + 60, "fill_deadline": here.now + LIFE_S}
    alice, settler = here.actor("alice"), here.at["Intents"]
    signed = GaslessOrder(settler, alice, 7, here.chain, *times.values(), order.encode())
    signature = Account.unsafe_sign_hash(signed.digest(), ContractEnv.key("alice")).signature
    struct = (
        *(settler, alice, 7, here.chain, *times.values()),
        *(signed.order_data_type, signed.order_data),
    )
    net.send(0, "Intents", "openFor", struct, bytes(signature), b"", sender="dave")
    resolved = resolve(
        *(NETWORK, here.chain, settler),
        user=alice,
        nonce=7,
        order=OnchainOrder(times["fill_deadline"], order.encode()),
        open_deadline=times["open_deadline"],
    )
    (indexed,) = orders(net.spec.chains[0], net.tables[0])
    assert indexed.id == resolved.order_id
    fill(net, resolved)
    assert submit_outstanding(net) == ["Filled"]
    assert [net.held(0, who) for who in ("alice", "bob")] == [
        START_BALANCE - 100,
        START_BALANCE + 100,
    ]


def test_an_unfilled_order_is_refunded_after_its_deadline(net: Net) -> None:
    resolved = open_order(net, order_terms(net))
    net.settle_down()
    assert net.decided == []
    net.mine(LIFE_S + 5)
    net.mine(LAG)
    with pytest.raises(Reverted, match="too late to fill"):
        fill(net, resolved)
    assert submit_outstanding(net) == ["Unfilled"]
    assert net.held(0, "alice") == START_BALANCE
    assert net.conserved()


def test_a_fill_in_the_last_second_is_not_raced_by_a_refund(net: Net) -> None:
    resolved = open_order(net, order_terms(net))
    net.settle_down()
    left = resolved.fill_deadline - net.envs[1].now
    net.mine(1, left)
    assert net.envs[1].now == resolved.fill_deadline
    fill(net, resolved)
    assert submit_outstanding(net) == ["Filled"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"recipient": b"\x05" * 32},
        {"output_amount": 89},
        {"output_token": b"\0" * 12 + b"\x01" * 20},
        {"vault": b"\0" * 12 + b"\x02" * 20},
    ],
    ids=["recipient", "amount", "token", "vault"],
)
def test_a_fill_with_different_terms_does_not_count(net: Net, changes: dict[str, Any]) -> None:
    order = order_terms(net)
    resolved = open_order(net, order)
    if "recipient" in changes:
        changes = {"recipient": word(net.envs[1].actor("bob"))}
    elif "output_token" in changes:
        token = net.envs[1].deploy("DevToken", "Other", "OTH", 6, alias="Other")
        for function, who in (("mint", "bob"), ("approve", None)):
            at = net.envs[1].actor(who) if who else net.envs[1].at["Intents"]
            net.envs[1].call("Other", function, at, 90, sender="bob")
        changes = {"output_token": word(token)}
    data = replace(order, **changes).origin_data(resolved.fill_deadline)
    if "vault" in changes:
        with pytest.raises(Reverted):  # that vault does not exist
            fill(net, resolved, data)
    else:
        fill(net, resolved, data)
    net.settle_down()
    assert net.decided == []
    net.mine(LIFE_S + 5)
    assert submit_outstanding(net) == ["Unfilled"]
    assert net.held(0, "alice") == START_BALANCE
    assert net.conserved()


def test_a_fill_on_another_chain_does_not_count(net: Net) -> None:
    order = order_terms(net)
    resolved = open_order(net, order)
    # The same terms, but with the third chain's token so that the fill succeeds there.
    third = word(net.envs[2].at["DevToken"])
    fill(net, resolved, replace(order, output_token=third).origin_data(resolved.fill_deadline), 2)
    net.mine(LIFE_S + 5)
    assert submit_outstanding(net) == ["Unfilled"]


def test_a_false_fill_neither_blocks_nor_delays_the_right_one(net: Net) -> None:
    order = order_terms(net)
    resolved = open_order(net, order)
    fill(net, resolved, replace(order, output_amount=1).origin_data(resolved.fill_deadline))
    fill(net, resolved)
    assert submit_outstanding(net) == ["Filled"]


def test_an_order_for_an_unknown_destination_can_only_escape(net: Net) -> None:
    open_order(net, order_terms(net, destination_chain=5))
    open_order(net, order_terms(net, destination_settler=word(net.envs[1].at["Escrow"])), nonce=1)
    net.day()
    net.settle_down()
    assert net.decided == []
    net.mine(1, 8 * DAY_S)
    (first, _) = orders(net.spec.chains[0], net.tables[0])
    net.send(0, "Intents", "escape", first.id, sender="anyone")
    assert net.held(0, "alice") == START_BALANCE - 100


def test_an_order_with_an_unlisted_input_token_can_only_escape(net: Net) -> None:
    here = net.envs[0]
    here.call("Padding", "mint", here.actor("alice"), 100)
    here.call("Padding", "approve", here.at["Intents"], 100, sender="alice")
    resolved = open_order(net, order_terms(net, input_token=here.at["Padding"]))
    fill(net, resolved)
    net.settle_down()
    assert net.decided == []
    open_order(net, order_terms(net), nonce=1)
    net.day()
    assert submit_outstanding(net) == ["Unfilled"]  # of the other one


def test_a_fill_with_an_invalid_payee_is_neither_paid_nor_refunded(net: Net) -> None:
    resolved = open_order(net, order_terms(net))
    data = resolved.fill_instructions[0].origin_data
    net.send(1, "Intents", "fill", resolved.order_id, data, b"\xff" * 32, sender="bob")
    net.day()
    net.settle_down()
    assert net.decided == []


def test_an_attestation_is_for_one_order_one_payee_and_one_side(net: Net) -> None:
    first = open_order(net, order_terms(net))
    second = open_order(net, order_terms(net), nonce=1)
    assert first.order_id != second.order_id
    fill(net, first)
    net.settle_down()
    (decision,) = net.outstanding()
    thief = net.envs[0].actor("dave")
    for wrong in (
        replace(decision, fields=(second.order_id, decision.fields[1])),
        replace(decision, fields=(first.order_id, thief)),
        replace(decision, kind="Unfilled", fields=(first.order_id,)),
    ):
        with pytest.raises(Reverted, match="invalid Merkle proof"):
            net.bring(wrong)
    net.bring(decision)
    with pytest.raises(Reverted, match="order is not open"):
        net.bring(decision)


@pytest.mark.slow
def test_many_orders_are_attested_over_several_views(net: Net) -> None:
    count = MAX_PER_VIEW + 3
    for nonce in range(count):
        open_order(net, order_terms(net, input_amount=1), nonce=nonce)
    net.mine(LIFE_S + 5)
    net.mine(LAG + 1)
    sizes = [len(net.view()) for _ in range(3)]
    assert sizes == [MAX_PER_VIEW, 3, 0]
    assert len({decision.key for decision in net.decided}) == count


def test_orders_are_read_back_as_they_were_opened(net: Net) -> None:
    order = order_terms(net)
    resolved = open_order(net, order)
    (indexed,) = orders(net.spec.chains[0], net.tables[0])
    assert indexed.id == resolved.order_id
    assert indexed.data == resolved.fill_instructions[0].origin_data
    assert indexed.data_hash == keccak(order.origin_data(resolved.fill_deadline))
    assert (indexed.destination, indexed.settler) == (
        order.destination_chain,
        order.destination_settler,
    )
    assert (indexed.token, indexed.amount) == (order.output_token, order.output_amount)
    assert (indexed.input_token, indexed.input_amount) == (order.input_token, order.input_amount)
    assert not indexed.closed
