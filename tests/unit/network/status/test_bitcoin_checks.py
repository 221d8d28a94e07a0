"""Coins that stay under an earlier group key raise an alert."""

from unittest.mock import Mock

from keeper.chain.bitcoin.ledger import NewKey
from keeper.network.status.bitcoin_checks import MOVE_S
from keeper.network.status.network_checks import NetworkAlerts
from keeper.snapshot.rotation import Rotation
from tests.support.bitcoin_model import CHAIN, COIN, HUB, KEYS, CoinEnv


def alerts(env, epoch_age_s):
    newest, began = Mock(), env.time * 1000 // env.net.tick_ms
    newest.cache.sources.tables = {HUB.id: env.hub, CHAIN: env.table}
    newest.state.rules = {"committee": Rotation(env.epoch, began).encode()}
    newest.header.tick = began + epoch_age_s * 1000 // env.net.tick_ms
    checks = NetworkAlerts(Mock(network=env.net), Mock(snapshots=Mock(newest=newest)), Mock())
    return {alert.kind: alert.cause for alert in checks._coins(0)}


def rotated():
    env = CoinEnv(rule_set=3)
    env.block(env.pay((0, COIN), (1, COIN // 2)))
    assert alerts(env, 9 * MOVE_S) == {}
    env.begin_epoch(2)
    env.block(asked=[NewKey(2, KEYS[1])])
    return env


def test_coins_that_are_a_day_late_raise_an_alert_until_they_have_moved():
    env = rotated()
    assert alerts(env, MOVE_S) == {}
    assert "1.50000000" in alerts(env, MOVE_S + 1)["coins_unmoved"]
    env.block(*(spend.transaction for move in env.view() for spend in env.spends(move)))
    assert alerts(env, MOVE_S + 1) == {}


def test_coins_under_a_retired_key_raise_an_alert_at_once():
    env = rotated()
    env.begin_epoch(3)
    assert alerts(env, 0).keys() == {"coins_stranded"}
