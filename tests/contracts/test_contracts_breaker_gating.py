"""A bound breaker blocks releases and increases, but no liquidation, reduction or exit."""

from typing import Any

import pytest

from keeper.contracts import leaves
from tests.support.contracts import (
    BREAKER_STEPS,
    E8,
    ETH_USD,
    ETHER,
    USD,
    ContractEnv,
    account_id,
    award_fields,
    close,
    execute,
    fund,
    give_credit,
    seal_award,
    set_price,
    trade,
)

EVERYWHERE = bytes(32)
INCREASE, WITHDRAW = 1, 2
STOP = 2


@pytest.fixture
def gated(env: ContractEnv) -> ContractEnv:
    env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS)
    for name in ("Vault", "Perps"):
        env.call(name, "bind", env.at["Breaker"], sender="deployer")
    fund(env, "trader", 500 * USD)
    give_credit(env, "trader", 2_500 * USD)
    trade(env, "trader", 9 * E8)
    return env


def grade(env: ContractEnv, scope: bytes, action: int, level: int, nonce: int = 1) -> None:
    fields: dict[str, Any] = {
        "scope": scope,
        "action": action,
        "level": level,
        "nonce": nonce,
        "until": 0,
    }
    leaf = leaves.BREAKER_CHANGE.leaf(*env.place("Breaker"), **fields)
    env.call("Breaker", "change", *env.proven(leaf), *fields.values())


@pytest.mark.slow
@pytest.mark.parametrize("scope", [EVERYWHERE, ETH_USD])
def test_increases_stop_and_reductions_continue(gated: ContractEnv, scope: bytes) -> None:
    grade(gated, scope, INCREASE, STOP)
    with gated.reverts("breaker: stopped"):
        trade(gated, "trader", 1)
    close(gated, "trader", E8)
    grade(gated, scope, INCREASE, 0, nonce=2)
    trade(gated, "trader", 1)


@pytest.mark.slow
def test_releases_stop_and_an_exit_does_not(gated: ContractEnv) -> None:
    token, payee = gated.at["DevToken"], gated.actor("payee")
    scope = token.rjust(32, b"\0")
    gated.call("Vault", "request_withdraw", 0, token, 7, payee, sender="trader")
    fields: dict[str, Any] = {
        "account": account_id(gated.actor("trader")),
        "token": token,
        "amount": 7,
        "to": payee,
        "nonce": 1,
        "expiry": gated.now + 9,
    }
    leaf = leaves.RELEASE_LEAF.leaf(*gated.place("Vault"), **fields)
    call = ("Vault", "release", *gated.proven(leaf), *fields.values())
    grade(gated, scope, WITHDRAW, STOP)
    with gated.reverts("breaker: stopped"):
        gated.call(*call)
    grade(gated, scope, WITHDRAW, 0, nonce=2)
    gated.call(*call)
    grade(gated, EVERYWHERE, WITHDRAW, STOP)
    fund(gated, "idle", 5)
    gated.call("Vault", "start_exit", 0, sender="idle")
    gated.mine(200)
    gated.call("Vault", "exit", 0, token, payee, sender="idle")


@pytest.mark.slow
def test_a_pause_stops_an_increase_but_no_liquidation(gated: ContractEnv) -> None:
    set_price(gated, "ETH", 1_700)
    admin = gated.actor("admin 0")
    gated.call("Bonds", "join", admin, b"", sender="keeper 0", value=2 * ETHER)
    fields = award_fields(gated, max_size=9 * E8)
    sealed, leaf = seal_award(gated, fields)
    gated.call("Breaker", "pause", EVERYWHERE, sender="governor")
    with gated.reverts("breaker: stopped"):
        trade(gated, "trader", 1)
    execute(gated, sealed, leaf, fields, sender="keeper 0")
    (position,) = gated.call("Perps", "position", account_id(gated.actor("trader")), ETH_USD).values
    assert position[0] == 0


@pytest.mark.slow
def test_the_deployer_can_bind_the_breaker_only_once(gated: ContractEnv) -> None:
    for name in ("Vault", "Perps"):
        for sender in ("deployer", "thief"):
            with gated.reverts("breaker: not the deployer"):
                gated.call(name, "bind", gated.at["Breaker"], sender=sender)
        assert bytes.fromhex(gated.call(name, "breaker").value[2:]) == gated.at["Breaker"]


def test_without_a_breaker_nothing_is_blocked(env: ContractEnv) -> None:
    assert int(env.call("Vault", "breaker").value, 16) == 0
    with env.reverts("breaker: zero address"):
        env.call("Vault", "bind", bytes(20), sender="deployer")
    give_credit(env, "trader", 2_500 * USD)
    trade(env, "trader", E8)
