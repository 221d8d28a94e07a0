"""A venue whose chain finalizes nothing opens public liquidation only if the keepers stop."""

from dataclasses import replace
from functools import partial

import pytest

from keeper.chain.index.observation import ObservationBody, SeenHead, SeenPrice
from keeper.common.hashing import keccak
from keeper.contracts.leaves import HEARTBEAT_LEAF
from keeper.contracts.records.positions import pool_account
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.plan_parameters import main_set
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.derive import derive
from tests.contracts import clearing_net
from tests.support import contracts
from tests.support.contracts import E8, ETH_USD, USD

STEP_S = 600


def is_liquidated_publicly(env, account):
    try:
        env.call("Perps", "liquidate_public", account, ETH_USD, 100 * E8, keccak(b"outsider"))
    except contracts.Reverted as refusal:
        if str(refusal) in ("perps: not flagged", "perps: flag is stale"):
            env.call("Perps", "flag", account)
        return False
    return True


def derive_at(net, final):
    now = net.env.now
    net.number, net.tick = net.number + 1, 2 * (now - clearing_net.START)
    prices = sorted(((ETH_USD, 1_950 * E8), (clearing_net.USDC, E8)))
    seen = tuple(SeenPrice(market, price, now) for market, price in prices)
    body = ObservationBody(net.tick, (final,), seen, (), ())
    observed = [AttachedObservation(at, who, body) for at, who in enumerate(clearing_net.MEMBERS)]
    net.snapshot, _ = derive(net.setting, net, net.snapshot, net.number, net.tick, observed, {})


@pytest.mark.slow
@pytest.mark.parametrize("version", [0, 4], ids=["renewed credits", "heartbeats"])
def test_a_finality_stall_does_not_open_public_liquidation(monkeypatch, version):
    monkeypatch.setattr(
        clearing_net, "perps_args", partial(contracts.perps_args, public_after=4_920)
    )
    net = clearing_net.Net()
    env, alice = net.env, contracts.account_id(net.env.actor("alice"))
    clearing_net.fund(net, alice, 1_000_000 * USD)
    clearing_net.fund(net, pool_account(net.network, net.chain), 1_000_000 * USD)
    net.call("Perps", "request_credit", 0, 10_500 * USD, sender="alice")
    net.run(8)
    contracts.trade(env, "alice", 100 * E8, call=net.call)
    net.view()
    table = net.table
    final, net.at = (
        SeenHead(net.chain, env.block, keccak(b"h"), table.root, env.now),
        lambda _: table,
    )
    chains = tuple(replace(chain, version=version) for chain in net.network.chains)
    parameters = main_set(net.setting.parameters, {net.chain: BlockTiming(12_000, 780)})
    network = replace(net.network, chains=chains)
    net.setting = replace(net.setting, network=network, parameters=parameters)

    def after_a_step(*, keepers_run):
        env.mine(50, STEP_S)
        contracts.set_price(env, "ETH", 1_950)
        if keepers_run:
            delivered = net.snapshot.state.outstanding
            derive_at(net, final)
            for decision in net.snapshot.decisions:
                if decision not in delivered:  # views repeat a pool's credit that can need votes
                    net.bring(decision)
        return is_liquidated_publicly(env, alice)

    assert not any(after_a_step(keepers_run=True) for _ in range(8 * 3_600 // STEP_S))
    kinds = [decision.kind for decision in net.snapshot.state.outstanding]
    assert kinds.count("Heartbeat") in ((1, 2) if version else (0,))
    assert any(after_a_step(keepers_run=False) for _ in range(5 * 3_600 // STEP_S))


def test_a_heartbeat_needs_a_seal_and_lasts_two_hours_at_most(env):
    def beat(until, sealed_until=None):
        leaf = HEARTBEAT_LEAF.leaf(*env.place("Awards"), sealed_until or until)
        env.call("Awards", "heartbeat", *env.proven(leaf), until)

    until = env.now + 3_600
    with env.reverts("awards: invalid Merkle proof"):
        beat(until, sealed_until=until - 1)
    with env.reverts("awards: heartbeat too long"):
        beat(until + 3_700)
    beat(until)
    with env.reverts("awards: decision used"):
        beat(until - 1)
    assert env.call("Awards", "alive_until").value == until
