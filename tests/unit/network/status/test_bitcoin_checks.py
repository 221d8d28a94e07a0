"""Coins that stay under an earlier group key raise an alert."""

from keeper.chain.bitcoin.ledger import NewKey
from keeper.network.status.bitcoin_checks import MOVE_S, coin_conditions
from keeper.node.monitoring.conditions import alerts_of
from tests.support.bitcoin.model import CHAIN, COIN, HUB, KEYS, CoinEnv


def alerts(env, epoch_age_s):
    tables = {HUB.id: env.hub, CHAIN: env.table}
    found = coin_conditions(env.net, tables, env.epoch, env.time, env.time + epoch_age_s)
    return {alert.kind: alert.cause for alert in alerts_of(found)}


def rotated():
    env = CoinEnv()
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
