"""Releases that the Breaker contract has allowed do not trip the keepers' outflow breaker."""

import pytest

from keeper.margin.breaker import next_board
from keeper.snapshot.clearing import outflow
from keeper.snapshot.clearing.breakers import BreakerRule, decode
from keeper.snapshot.clearing.veto import VetoRule
from tests.support.models.clearing import USD, A, B, ClearingEnv, address
from tests.support.models.clearing_scene import ALICE, NOW, Scene, token

K = 1_000 * USD
PLACE = B, token(B)
GUARD_SET = "Breaker.GuardSet(address,bool)"


def limited(without: str = "") -> Scene:
    """Return a scene whose vault is under the contract's limit, unless a step is left out."""
    scene = Scene()
    if without != "bind":
        scene.log("Vault.Bound(address)", [address(B, "Breaker")])
    scene.log(GUARD_SET, [scene.vault], without != "guard")
    if without != "limit":
        event = "Breaker.OutflowSet(bytes32,uint64,uint256,uint256)"
        scene.log(event, [token(B)], 3_600, 700_000, 100 * K)
    if without == "successor":
        scene.log("Vault.Succeeded(address)", [address(B, "Successor")])
    return scene


def after(scene, left, now, *executed):
    """Return the opening balance of a window that began with 1,000, and whether it trips."""
    scene.hold(ALICE, now * K)
    context = scene.context(executed=executed)
    windows = outflow.advance(context, {PLACE: (NOW, 1_000 * K, left * K)}, NOW)
    board = next_board((), list(outflow.readings(context, windows)), NOW, scene.parameters.breakers)
    return windows[PLACE][1] / K, bool(board)


@pytest.mark.parametrize(
    ("left", "released", "now", "expected"),
    [
        (1_000, 500, 500, (500, False)),
        (700, 350, 350, (500, False)),  # earlier exits keep their share
        (1_000, 300, 300, (500, True)),  # exits or forgeries have taken 400
        (2_000, 1_000, 1_000, (1_000, False)),  # a deposit that leaves again makes no room
        (800, 900, 800, (1_000, False)),  # nor does one in the same view
        (1_000, 1_000, 0, (0, False)),
    ],
)
def test_a_release_lowers_the_opening_balance_in_proportion(left, released, now, expected):
    scene = limited()
    assert after(scene, left, now, scene.send_release(ALICE, released * K)) == expected


@pytest.mark.parametrize("without", ["bind", "guard", "limit", "successor"])
def test_a_release_that_no_contract_limits_still_trips_the_breaker(without):
    scene = limited(without)
    assert after(scene, 1_000, 500, scene.send_release(ALICE, 500 * K)) == (1_000, True)


def test_a_granted_withdrawal_of_a_whole_vault_trips_no_breaker():
    env = ClearingEnv(rules=(*ClearingEnv.rules, BreakerRule()))
    env.chains[B].table = limited().chains[B].table
    env.deposit(ALICE, B, 1_000 * K)
    env.view()
    env.request_withdraw(ALICE, B, 1_000 * K)
    env.run(8, ["Release"])
    assert env.balance(ALICE, B) == 0
    assert not decode(env.snapshot.state.rules["breakers"]).board


def test_a_release_on_another_chain_excuses_nothing():
    scene = limited()
    release = scene.send("Release", ALICE, token(B), 500 * K, ALICE[:20], 1, NOW, chain=A)
    assert after(scene, 1_000, 500, release) == (1_000, True)


@pytest.mark.parametrize(("is_forged", "expected"), [(False, (500, False)), (True, (1_000, True))])
def test_a_queued_release_is_excused_when_it_leaves(is_forged, expected):
    scene, rule = limited(), VetoRule()
    release = scene.send_release(ALICE, 500 * K)
    if not is_forged:
        scene.states[rule.name], _ = rule.derive(scene.context(), rule.initial())
    event = "Vault.Queued(bytes32,bytes32,address,uint256,uint64)"
    scene.log(event, [release.leaf, ALICE], token(B), 500 * K, NOW)
    assert after(scene, 1_000, 100, release) == (1_000, True)  # exits have taken 400
    scene.log("Vault.Finished(bytes32)", [release.leaf])
    assert after(scene, 1_000, 500) == expected
