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
    World,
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


def queued(world: World, receiver: str) -> bytes:
    """Let alice ask for a big withdrawal, and keepers grant it; return the leaf that waits."""
    token = world.at["PickyToken"]
    ask = ("Vault", "request_withdraw", 0, token, 1_000, world.actor(receiver))
    asked = world.call(*ask, sender="alice")
    fields: dict[str, Any] = {
        "account": account_id(world.actor("alice")),
        "token": token,
        "amount": 1_000,
        "to": world.actor(receiver),
        "nonce": world.events(asked, "Vault", "WithdrawRequested")[0]["nonce"],
        "expiry": world.now + 10,
    }
    leaf = leaves.RELEASE.leaf(*world.place("Vault"), **fields)
    sealed = world.seal(leaf)
    done = world.call("Vault", "release", sealed.seal, sealed.proof(leaf), *fields.values())
    return bytes(world.events(done, "Vault", "Queued")[0]["leaf"])


def test_an_owner_takes_back_a_big_release_that_its_token_refuses(world: World) -> None:
    world.deploy_source("PickyToken", HOSTILE / "PickyToken.vy")
    token = world.at["PickyToken"]
    world.deploy("Vault", world.at["Snapshots"], 50, 200, HAND_OVER, [(token, 100)], [])
    world.call("PickyToken", "mint", world.actor("alice"), 1_000)
    world.call("PickyToken", "approve", world.at["Vault"], 1_000, sender="alice")
    world.call("Vault", "deposit", 0, token, 1_000, sender="alice")
    leaf = queued(world, "payee")
    world.call("PickyToken", "refuse", world.actor("payee"), 0)  # blacklisted within the delay
    world.ripen(leaf)
    with world.reverts("empty revert"):
        world.call("Vault", "finish", leaf)
    with world.reverts("vault: not the owner"):
        world.call("Vault", "take_back", 0, leaf, sender="thief")
    world.call("Vault", "take_back", 0, leaf, sender="alice")
    with world.reverts("vault: nothing queued"):
        world.call("Vault", "take_back", 0, leaf, sender="alice")
    leaf = queued(world, "another address")
    world.ripen(leaf)
    world.call("Vault", "finish", leaf)
    assert world.call("PickyToken", "balanceOf", world.actor("another address")).value == 1_000


def test_a_payer_cannot_cancel_a_queued_transfer(world: World) -> None:
    world.deploy(
        "Vault", world.at["Snapshots"], 50, 200, HAND_OVER, [(world.at["DevToken"], 100)], []
    )
    fund(world, "alice", 1_000)
    debt = {
        "source": account_id(world.actor("alice")),
        "to": account_id(world.actor("bob")),
        "token": world.at["DevToken"],
        "amount": 500,
        "nonce": 1,
        "expiry": world.now + 10,
    }
    leaf = leaves.TRANSFER.leaf(*world.place("Vault"), **debt)
    sealed = world.seal(leaf)
    world.call("Vault", "transfer", sealed.seal, sealed.proof(leaf), *debt.values())
    with world.reverts("vault: a transfer stays"):
        world.call("Vault", "take_back", 0, leaf, sender="alice")


def test_positions_of_a_retired_feed_are_wound_down_by_anyone(world: World) -> None:
    fund(world, "alice", 5_000 * USD)
    give_credit(world, "alice", 1_000 * USD, expiry=world.now + 5)
    trade(world, "alice", E8)
    account = account_id(world.actor("alice"))
    world.mine(10, 3_600)
    world.call("Perps", "order", 0, ETH_USD, E8, True, 0, sender="alice")
    for silent in (DAY, DAY):
        world.mine(10, silent)
        with world.reverts("perps: the price is yet to come"):
            fill(world, "alice")
        with world.reverts("perps: the feed speaks"):
            world.call("Perps", "wind_down", account, ETH_USD)
    world.mine(10, DAY + 3_600)
    world.call("Perps", "wind_down", account, ETH_USD, sender="passer-by")
    with world.reverts("perps: nothing open"):
        world.call("Perps", "wind_down", account, ETH_USD)
    assert world.call("Perps", "engaged", account).value is True
    with world.reverts("perps: the feed is gone"):
        fill(world, "alice")
    assert world.call("Perps", "engaged", account).value is False


@pytest.mark.parametrize("closed", [0, 8])
def test_realised_losses_count_when_an_account_is_flagged(world: World, closed: int) -> None:
    give_credit(world, "trader", 2_500 * USD)
    trade(world, "trader", 10 * E8)
    set_price(world, "ETH", 1_750)  # the loss uses up the whole credit
    if closed:
        close(world, "trader", closed * E8)
    world.call("Perps", "flag", account_id(world.actor("trader")))


def test_a_feed_with_other_decimals_is_rejected(world: World) -> None:
    market = (ETH_USD, world.at["DevToken"], *perps_markets(world)[0][2:])
    with pytest.raises(Exception, match="feed has other decimals"):
        world.deploy("Perps", *perps_args(world, markets=[market]))
