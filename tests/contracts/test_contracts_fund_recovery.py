"""Funds can be recovered despite a blocking token, a retired feed or absent keepers."""

from pathlib import Path
from typing import Any

import pytest

from keeper.contracts import leaves
from tests.support.contracts import (
    E8,
    ETH_USD,
    HAND_OVER,
    USD,
    ContractEnv,
    account_id,
    close,
    fill,
    fund,
    give_credit,
    perps_args,
    perps_markets,
    set_price,
    trade,
)

HOSTILE = Path(__file__).parent / "hostile"
DAY = 86_400


def queue_release(env: ContractEnv, receiver: str) -> bytes:
    """Let alice ask for a big withdrawal, and keepers grant it; return the leaf that waits."""
    token = env.at["PickyToken"]
    ask = ("Vault", "request_withdraw", 0, token, 1_000, env.actor(receiver))
    request = env.call(*ask, sender="alice")
    fields: dict[str, Any] = {
        "account": account_id(env.actor("alice")),
        "token": token,
        "amount": 1_000,
        "to": env.actor(receiver),
        "nonce": env.events(request, "Vault", "WithdrawRequested")[0]["nonce"],
        "expiry": env.now + 10,
    }
    leaf = leaves.RELEASE_LEAF.leaf(*env.place("Vault"), **fields)
    receipt = env.call("Vault", "release", *env.proven(leaf), *fields.values())
    return bytes(env.events(receipt, "Vault", "Queued")[0]["leaf"])


@pytest.mark.slow
def test_an_owner_takes_back_a_big_release_that_its_token_refuses(env: ContractEnv) -> None:
    env.deploy_source("PickyToken", HOSTILE / "PickyToken.vy")
    token = env.at["PickyToken"]
    env.deploy("Vault", env.at["Snapshots"], 50, 200, HAND_OVER, [(token, 100)], [], bytes(20))
    env.call("PickyToken", "mint", env.actor("alice"), 1_000)
    env.call("PickyToken", "approve", env.at["Vault"], 1_000, sender="alice")
    env.call("Vault", "deposit", 0, token, 1_000, sender="alice")
    leaf = queue_release(env, "payee")
    env.call("PickyToken", "refuse", env.actor("payee"), 0)  # blacklisted within the delay
    env.ripen(leaf)
    with env.reverts("empty revert"):
        env.call("Vault", "finish", leaf)
    with env.reverts("vault: not the owner"):
        env.call("Vault", "take_back", 0, leaf, sender="thief")
    env.call("Vault", "take_back", 0, leaf, sender="alice")
    with env.reverts("vault: nothing queued"):
        env.call("Vault", "take_back", 0, leaf, sender="alice")
    leaf = queue_release(env, "another address")
    env.ripen(leaf)
    env.call("Vault", "finish", leaf)
    assert env.call("PickyToken", "balanceOf", env.actor("another address")).value == 1_000


def test_a_payer_cannot_cancel_a_queued_transfer(env: ContractEnv) -> None:
    env.deploy(
        "Vault", env.at["Snapshots"], 50, 200, HAND_OVER, [(env.at["DevToken"], 100)], [], bytes(20)
    )
    fund(env, "alice", 1_000)
    debt = {
        "source": account_id(env.actor("alice")),
        "to": account_id(env.actor("bob")),
        "token": env.at["DevToken"],
        "amount": 500,
        "nonce": 1,
        "expiry": env.now + 10,
    }
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **debt)
    env.call("Vault", "transfer", *env.proven(leaf), *debt.values())
    with env.reverts("vault: cannot cancel a transfer"):
        env.call("Vault", "take_back", 0, leaf, sender="alice")


@pytest.mark.slow
def test_positions_of_a_retired_feed_are_wound_down_by_anyone(env: ContractEnv) -> None:
    fund(env, "alice", 5_000 * USD)
    give_credit(env, "alice", 1_000 * USD, expiry=env.now + 125)
    trade(env, "alice", E8)
    account = account_id(env.actor("alice"))
    env.mine(10, 3_600)
    env.call("Perps", "order", 0, ETH_USD, E8, True, 0, sender="alice")
    for silent in (DAY, DAY):
        env.mine(10, silent)
        with env.reverts("perps: feed is still active"):
            env.call("Perps", "wind_down", account, ETH_USD)
    env.mine(10, DAY + 3_600)
    env.call("Perps", "wind_down", account, ETH_USD, sender="passer-by")
    with env.reverts("perps: no position"):
        env.call("Perps", "wind_down", account, ETH_USD)
    assert env.call("Perps", "engaged", account).value is True
    with env.reverts("perps: the position changed"):
        fill(env, "alice")
    assert env.call("Perps", "engaged", account).value is False


@pytest.mark.slow
@pytest.mark.parametrize("closed", [0, 8])
def test_realised_losses_count_when_an_account_is_flagged(env: ContractEnv, closed: int) -> None:
    give_credit(env, "trader", 2_500 * USD)
    trade(env, "trader", 10 * E8)
    set_price(env, "ETH", 1_750)  # the loss uses up the whole credit
    if closed:
        close(env, "trader", closed * E8)
    env.call("Perps", "flag", account_id(env.actor("trader")))


def test_a_feed_with_other_decimals_is_rejected(env: ContractEnv) -> None:
    market = (ETH_USD, env.at["DevToken"], *perps_markets(env)[0][2:])
    with pytest.raises(Exception, match="feed decimals must be 8"):
        env.deploy("Perps", *perps_args(env, markets=[market]))
