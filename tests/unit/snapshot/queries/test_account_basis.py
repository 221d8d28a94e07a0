"""A keeper names the state of each request, and an amount that it offers is served."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from keeper.contracts.records.pool import Lender, PoolRequest, PoolShares
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.margin.breaker import RestrictedAction
from keeper.network.status.snapshots import MAX_SEARCHED, SnapshotRoutes
from keeper.snapshot.clearing.balances import available_balances
from keeper.snapshot.clearing.credit import CreditRule
from keeper.snapshot.clearing.pools.lenders import Lenders
from keeper.snapshot.clearing.pools.pool_value import PoolValue
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.queries import outcomes
from keeper.snapshot.queries.account_basis import account_basis
from keeper.snapshot.queries.outcomes import PoolOutcome, RecentOutcomes
from tests.support.models.clearing import ETH, UNIT, USD, WETH, address, trader
from tests.support.models.clearing_scene import ALICE, BOB, ETHER, NOW, Scene

WORTH = 10_000 * USD


@pytest.fixture(params=[4, 5, 6])
def scene(request):
    scene = Scene()
    scene.memory = RecentOutcomes()
    scene.ledger = replace(
        scene.ledger, pool_shares={scene.here: PoolShares(0, 0, {BOB: Lender(WORTH)})}
    )
    return scene


def basis(scene):
    return account_basis(
        scene.context(), {LEDGER_STATE: scene.ledger.encode()}, ALICE, scene.memory
    )


def last(scene):
    request = basis(scene)["requests"][-1]
    return request["state"], request["reason"], request["servable"]


def serve(scene, value=WORTH, reserved=0, later_s=0):
    scene.cut_times = dict.fromkeys(scene.cut_times, NOW + later_s)
    context = scene.context(now_ms=1000 * (NOW + later_s))
    lenders = Lenders(context, available_balances(context, {}))
    scene.ledger, _ = lenders.serve(
        scene.spec, context.tables[scene.here], scene.ledger, PoolValue(value, value), reserved
    )
    scene.memory.add(context.outcomes)


def test_an_empty_account_has_a_basis(scene):
    value = basis(scene)
    assert (len(value["cut"]), value["requests"], value["lendable_uusd"]) == (2, [], 0)


def test_a_result_is_given_with_the_cut_only_if_the_legs_omit_it(scene):
    scene.realise(ALICE, 2 * USD)
    assert not any(row["omitted_uusd"] for row in basis(scene)["cut"])
    cut = account_basis(scene.context(legs={}), {}, ALICE, scene.memory)["cut"]
    omitted = {row["chain"]: row["omitted_uusd"] for row in cut if row["omitted_uusd"]}
    assert omitted == {scene.here: 2 * USD}


@pytest.mark.parametrize(("stage", "is_paid", "count"), [(1, 0, 0), (2, 0, 1), (2, 1, 0)])
def test_a_locked_trade_is_listed_for_its_account_until_it_is_paid(scene, stage, is_paid, count):
    payer, flow, venue = b"\x07" * 20, b"\x09" * 32, scene.spec.contract("Perps")
    contracts = sorted((*scene.spec.contracts, ("Escrow", address(scene.here, "Escrow"))))
    spec = replace(scene.spec, contracts=tuple(contracts))
    chains = tuple(spec if one.id == spec.id else one for one in scene.network.chains)
    scene.network = replace(scene.network, chains=chains)
    scene.log(
        "Escrow.Prepared(bytes32,uint256,address,address,uint256,uint256,bytes32,address,bytes32,"
        "uint32,uint32,uint64,uint64,uint8)",
        [flow, b"\x01"],
        *(payer, bytes(20), UNIT, 0, b"\x01" + bytes(31), venue, ETH, 1, 1, 0, NOW, stage),
    )
    if is_paid:
        paid = "Escrow.Paid(bytes32,uint256,bytes32,address,uint256)"
        scene.log(paid, [flow, b"\x01"], bytes(32), bytes(20), UNIT)
    context = scene.context()
    own = account_basis(context, {}, context.network.account(payer, 0), scene.memory)
    assert [(row["chain"], row["index"]) for row in own["flow_legs"]] == [(scene.here, 1)] * count
    assert basis(scene)["flow_legs"] == []


def test_a_loan_waits_is_accepted_and_gets_shares(scene):
    scene.hold(ALICE, 1_000 * USD)
    scene.request_pool(ALICE, lend=basis(scene)["lendable_uusd"])
    assert last(scene) == ("waiting", None, None)
    serve(scene)
    assert last(scene)[0] == "accepted"
    serve(scene, later_s=3_600)
    assert last(scene) == ("served", None, None)
    scene.memory = RecentOutcomes()  # its only loan has bought shares
    assert last(scene)[0] == "served"


def test_a_refunded_loan_has_a_reason_and_stays_refused_after_a_restart(scene):
    scene.hold(ALICE, 1_000 * USD)
    scene.request_pool(ALICE, lend=500 * USD)
    serve(scene)
    serve(scene, value=-1, later_s=3_600)
    assert last(scene)[:2] == ("refused", "bad_debt")
    scene.memory = RecentOutcomes()
    assert last(scene) == ("refused", None, None)


@pytest.mark.parametrize(
    ("dollars", "size", "lend", "reason", "servable"),
    [
        (0, 0, 500, "not_dollars", 0),
        (300, 0, 500, "not_dollars", 300),
        (1_000, 25, 900, "not_free", 400),  # $1,900 of WETH and $2,500 of margin
        (1_000, 0, 99, "too_small", 0),
    ],
)
def test_a_dropped_loan_names_what_would_be_served(scene, dollars, size, lend, reason, servable):
    scene.hold(ALICE, dollars * USD)
    scene.hold(ALICE, ETHER, WETH)
    scene.position(ALICE, size * UNIT)
    scene.request_pool(ALICE, lend=lend * USD)
    serve(scene)
    assert last(scene) == ("refused", reason, servable * USD)


def test_an_account_without_shares_cannot_leave_even_after_a_restart(scene):
    scene.request_pool(ALICE, part=USD)
    serve(scene)
    assert last(scene) == ("refused", "no_shares", None)
    scene.memory = RecentOutcomes()
    assert last(scene) == ("refused", "no_shares", None)


def test_a_leaving_lender_waits_for_liquidity_and_for_legs_that_show_its_payment(scene):
    scene.request_pool(ALICE, lend=1, age_s=2)  # it stands for the loan that has bought the shares
    scene.request_pool(ALICE, part=USD)
    scene.ledger = replace(
        scene.ledger, pool_shares={scene.here: PoolShares(0, 0, {ALICE: Lender(WORTH)})}
    )
    serve(scene, reserved=WORTH)
    assert last(scene) == ("waiting", "no_liquidity", None)
    paying_view = scene.context()
    serve(scene)
    after = account_basis(paying_view, {LEDGER_STATE: scene.ledger.encode()}, ALICE, scene.memory)
    assert after["requests"][-1]["state"] == "accepted"
    assert last(scene) == ("served", None, None)


@pytest.mark.parametrize("kind", ["withdraw", "credit"])
def test_an_open_request_names_an_amount_that_the_rule_then_serves(scene, kind):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, 4 * UNIT, chain=scene.other)  # $400 of margin
    rule, request = {
        "withdraw": (ReleaseRule(), scene.request_release),
        "credit": (CreditRule(), scene.request_credit),
    }[kind]

    def decisions():
        made = rule.derive(scene.context(), b"")[1]
        return [decision for decision in made if ALICE in decision.fields]

    request(ALICE, 900 * USD)
    state, reason, servable = last(scene)
    assert (state, reason, decisions()) == ("waiting", "not_free", [])
    assert servable == pytest.approx(600 * USD, abs=USD)
    request(ALICE, servable)
    scene.outstanding += decisions()
    assert last(scene) == ("accepted", None, None)


def test_one_snapshot_searches_the_amounts_of_only_a_few_accounts(scene):
    accounts = [trader(number) for number in range(MAX_SEARCHED + 1)]
    for account in accounts:
        scene.hold(account, 500 * USD)
        scene.request_credit(account, 900 * USD)
    setting, state = Mock(), Mock(registry={}, rules={})
    sealed = Mock(state=state, cache=Mock(context=scene.context()))
    sealed.parameters.return_value = setting.parameters
    routes = SnapshotRoutes(setting, None, 0, None)
    routes.sealed = sealed
    rows = [routes.full_account(account)["requests"][0] for account in (*accounts, accounts[0])]
    assert {row["reason"] for row in rows} == {"not_free"}
    assert [row["servable"] is None for row in rows] == [False] * MAX_SEARCHED + [True, False]


def test_a_breaker_is_the_reason_of_every_request_that_it_stops(scene):
    scene.hold(ALICE, 1_000 * USD)
    scene.request_release(ALICE, 100 * USD)
    scene.request_credit(ALICE, 100 * USD)
    scene.request_pool(ALICE, lend=100 * USD)
    scene.restrict(RestrictedAction.WITHDRAW)
    scene.restrict(RestrictedAction.INCREASE)
    assert [request["reason"] for request in basis(scene)["requests"]] == ["breaker"] * 3


def test_only_the_last_outcomes_are_remembered_and_none_for_a_later_request(monkeypatch):
    monkeypatch.setattr(outcomes, "MAX_REMEMBERED", 2)
    memory, requests = (
        RecentOutcomes(),
        [PoolRequest(NOW, ALICE, place, 5, 0) for place in range(3)],
    )
    memory.add(PoolOutcome(1, request) for request in requests)
    assert [memory.of(1, request) is not None for request in requests] == [False, True, True]
    assert memory.of(1, replace(requests[2], at=NOW + 86_401)) is None


@pytest.mark.parametrize("kind", ["withdraw", "credit"])
@pytest.mark.parametrize(
    ("cause", "size", "reason", "servable"),
    [
        ("oracle", 4, "breaker", 600),
        ("lag", 4, "breaker", 600),
        ("stale", 4, "stale_price", None),
        ("oracle", 25, "not_free", 0),  # the ether would not suffice either
    ],
)
def test_collateral_that_is_left_out_is_not_called_needed(
    scene, kind, cause, size, reason, servable
):
    scene.hold(ALICE, 1_000 * USD)
    scene.hold(ALICE, ETHER, WETH, chain=scene.other)
    scene.position(ALICE, size * UNIT, chain=scene.other)
    (scene.request_release if kind == "withdraw" else scene.request_credit)(ALICE, 900 * USD)
    if cause == "oracle":
        scene.restrict(RestrictedAction.WITHDRAW, scope=WETH)
        scene.restrict(RestrictedAction.INCREASE, scope=WETH)
    elif cause == "lag":
        scene.cut_times[scene.other] -= scene.parameters.breakers.state_hard_age_s + 1
    else:
        scene.price(WETH, stale=True)
    assert last(scene) == ("waiting", reason, servable and pytest.approx(servable * USD, abs=USD))
