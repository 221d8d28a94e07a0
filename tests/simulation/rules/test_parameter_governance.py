"""Parameter changes take effect after a delay, if a quorum approves and the step is small."""

from dataclasses import replace
from typing import Any

import pytest

from keeper.network.status.snapshots import SnapshotRoutes
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.json_format import parse, to_json
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.approvals import approvals_in
from keeper.snapshot.state import decode_state
from tests.support.models.clearing import GENESIS_MS, USD, A, B, ClearingEnv, trader

DELAY, EXPIRY = 100, 50
BASE = replace(
    Parameters.devnet([A, B]),
    breakers=replace(
        Parameters.devnet().breakers,
        step_delay_s=DELAY,
        step_expiry_s=EXPIRY,
        state_soft_age_s=10**6,
        state_hard_age_s=10**6,
    ),
)
MARGIN = BASE.margin


def changed(**fields: Any) -> Parameters:
    return replace(BASE, margin=replace(MARGIN, **fields))


STEP = changed(leg_cost=MARGIN.leg_cost * 11 // 10)


def env() -> ClearingEnv:
    net = ClearingEnv(parameters=BASE)
    net.chains[A].set_balance(trader(1), net.token(A), 1_000 * USD)
    net.view()
    return net


def propose(net: ClearingEnv, raw: bytes, chain: Any = A) -> None:
    at = GENESIS_MS // 1000 + net.number // 2
    signature = "ParametersProposed(uint64,bytes)"
    net.chains[chain].log("Breaker", signature, [], ["uint64", "bytes"], at, raw)
    net.approvals = {governance.digest_of_proposal(at, raw)}
    net.view()


def wait(net: ClearingEnv, seconds: int) -> None:
    net.view(skip=2 * seconds)


def in_force(net: ClearingEnv) -> Parameters:
    found = net.snapshot.parameters(net.setting)
    assert decode_state(net.snapshot.state.encode()) == net.snapshot.state
    return found


def state(net: ClearingEnv) -> governance.GovernanceState:
    return governance.decode(net.snapshot.state.rules[governance.STATE_KEY])


def test_a_change_applies_to_every_computation_after_its_delay() -> None:
    net = env()
    propose(net, STEP.encode())
    wait(net, DELAY - 5)
    assert in_force(net) == BASE
    assert net.snapshot.header.parameters == net.setting.digest
    wait(net, 5)
    assert in_force(net) == STEP
    assert net.snapshot.header.parameters != net.setting.digest
    other = env()
    propose(other, b"")
    wait(other, DELAY - 5)
    wait(other, 5)
    for network in (net, other):
        network.chains[B].set_position(trader(1), MARGIN.markets[0].symbol, 10**8, -2_000 * USD)
        network.view()
    mmr, before = (network.snapshot.margins[trader(1)].mmr for network in (net, other))
    assert mmr - before == STEP.margin.leg_cost - MARGIN.leg_cost
    wait(net, 10**4)
    assert in_force(net) == STEP  # it stays in force, and the proposal is not evaluated again


def test_an_account_names_the_parameters_once_they_have_changed() -> None:
    net = env()
    net.chains[B].set_position(trader(1), MARGIN.markets[0].symbol, 10**8, -2_000 * USD)
    routes = SnapshotRoutes(net.setting, None, 0, None)
    propose(net, STEP.encode())
    for expected in (None, STEP.encode().hex()):
        routes.sealed = net.snapshot
        assert routes.account(trader(1)).get("parameters") == expected
        wait(net, DELAY)


def test_the_next_step_is_measured_from_the_current_parameters() -> None:
    net = env()
    propose(net, STEP.encode())
    wait(net, DELAY)
    second = changed(leg_cost=STEP.margin.leg_cost * 11 // 10)
    propose(net, second.encode())
    wait(net, DELAY)
    assert in_force(net) == second
    propose(net, BASE.encode())
    wait(net, DELAY)
    assert in_force(net) == second
    assert "larger" in state(net).why


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        (changed(leg_cost=MARGIN.leg_cost * 2).encode(), "larger"),
        (changed(markets=()).encode(), "rows"),
        (changed(bridge_class_ppm=()).encode(), "impossible"),
        (STEP.encode()[:-1], "parameters"),
        (b"\xc1", "parameters"),
        (bytes(4_096), "parameters"),
    ],
)
def test_an_invalid_proposal_is_rejected_with_its_reason(raw: bytes, why: str) -> None:
    net = env()
    propose(net, raw)
    assert not state(net).settled
    wait(net, DELAY)
    assert in_force(net) == BASE
    assert why in state(net).why
    propose(net, STEP.encode())
    wait(net, DELAY)
    assert in_force(net) == STEP


def test_a_proposal_that_is_not_adopted_in_time_expires() -> None:
    net = env()
    propose(net, STEP.encode())
    wait(net, DELAY + EXPIRY + 1)  # the network was down
    assert in_force(net) == BASE
    assert state(net).why == "it expired before it was agreed on"  # part of the agreed state
    wait(net, 10)
    assert in_force(net) == BASE


def test_the_governor_alone_changes_nothing_even_with_a_set_that_was_approved_before() -> None:
    net = env()
    propose(net, STEP.encode())
    earlier = net.approvals
    wait(net, 10)
    propose(net, STEP.encode())
    net.approvals = earlier
    for seconds in (DELAY, EXPIRY + 1):
        wait(net, seconds)
        assert in_force(net) == BASE
    assert state(net).why == "no quorum approved it"


def test_a_newer_proposal_replaces_and_an_empty_one_withdraws() -> None:
    net = env()
    other = changed(leg_cost=MARGIN.leg_cost - 1)
    propose(net, STEP.encode())
    wait(net, DELAY - 10)
    propose(net, other.encode())  # its own delay begins
    wait(net, 20)
    assert in_force(net) == BASE
    wait(net, DELAY - 20)
    assert in_force(net) == other
    propose(net, STEP.encode())
    propose(net, b"")
    wait(net, DELAY)
    assert in_force(net) == other


def test_only_proposals_from_the_hubs_breaker_contract_count() -> None:
    net = env()
    propose(net, STEP.encode(), B)
    wait(net, DELAY)
    assert in_force(net) == BASE
    net.chains[A].log("Vault", "ParametersProposed(uint64,bytes)", [], ["bytes"], STEP.encode())
    net.chains[A].log("Breaker", "ParametersProposed(uint64,bytes)", [], ["uint64"], 7)
    wait(net, DELAY)  # ignores both another contract's log and a malformed one
    assert in_force(net) == BASE


def test_parameter_changes_are_deterministic() -> None:
    roots = set()
    for _ in range(2):
        net = env()
        propose(net, STEP.encode())
        wait(net, DELAY)
        roots.add((net.snapshot.root, net.snapshot.state.hash()))
    assert len(roots) == 1


@pytest.mark.parametrize(("dollars", "why"), [(20, ""), (101, "a step from 0")])
def test_an_optional_parameter_is_set_within_its_first_step(dollars, why) -> None:
    first, second = MARGIN.chains
    wanted = changed(chains=(replace(first, transfer_minimum=dollars * USD), second))
    net = ClearingEnv(parameters=BASE)
    propose(net, wanted.encode())
    wait(net, DELAY)
    assert why in state(net).why
    assert bool(state(net).why) == bool(why)
    assert in_force(net) == (BASE if why else wanted)


def test_the_delay_cannot_be_shortened() -> None:
    wanted = replace(BASE, breakers=replace(BASE.breakers, step_delay_s=DELAY - 1))
    net = ClearingEnv(parameters=BASE)
    propose(net, wanted.encode())
    wait(net, DELAY)
    assert in_force(net) == BASE


def test_a_parameter_file_without_optional_parameters_opens_unchanged() -> None:
    written = to_json(BASE)
    for chain in written["margin"]["chains"]:
        del chain["transfer_minimum"]
    assert parse(written).encode() == BASE.encode()


def test_the_rates_of_the_queues_can_change() -> None:
    wanted = replace(BASE, clearing=replace(BASE.clearing, credits_per_hour=23_000))
    net = ClearingEnv(parameters=BASE)
    propose(net, wanted.encode())
    wait(net, DELAY)
    assert in_force(net) == wanted
    assert state(net).why == ""


def test_a_rate_changes_in_steps_like_any_other_parameter() -> None:
    net = ClearingEnv(parameters=BASE)
    propose(net, replace(BASE, competition=replace(BASE.competition, awards_per_hour=1)).encode())
    wait(net, DELAY)
    assert "a step from 72000 to 1" in state(net).why


def test_governance_can_list_the_admitted_keepers() -> None:
    net = ClearingEnv(parameters=BASE)
    wanted = replace(BASE, rotation=replace(BASE.rotation, admitted=(*net.addresses, bytes(20))))
    propose(net, wanted.encode())
    wait(net, DELAY)
    assert in_force(net) == wanted
    assert set(approvals_in(net.snapshot.state.rules).members) == set(wanted.rotation.admitted)
