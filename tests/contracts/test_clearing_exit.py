"""Keepers challenge only exits with liabilities, and money in transit counts exactly once."""

from dataclasses import dataclass, replace

import pytest

from keeper.common.units import ChainId
from keeper.contracts import leaves
from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.contracts.records.vault import queued_leaves
from keeper.snapshot.clearing.exit_challenge import ExitChallengeRule
from tests.contracts.clearing_net import Net, fund
from tests.support.contracts import (
    E8,
    HAND_OVER,
    USD,
    Reverted,
    account_id,
    close,
    set_price,
    trade,
)
from tests.support.models.clearing import CREDIT_LIFE_S

BIG, EXIT_DELAY = 100_000 * USD, 200


@dataclass
class ExitNet(Net):
    """A `Net` whose vault checks local venues, and whose keepers optionally challenge exits."""

    watched: bool = True
    venues: bool = True

    def __post_init__(self) -> None:
        super().__post_init__()
        local_venues = [self.env.at["Perps"]] if self.venues else []
        sizes = [(self.env.at["DevToken"], BIG)]
        self.env.deploy(
            "Vault",
            self.env.at["Snapshots"],
            50,
            EXIT_DELAY,
            HAND_OVER,
            sizes,
            local_venues,
            bytes(20),
        )
        (spec,) = self.network.chains
        contracts = dict(spec.contracts) | {"Vault": self.env.at["Vault"]}
        spec = replace(spec, contracts=tuple(sorted(contracts.items())))
        self.network = replace(self.network, chains=(spec,))
        rules = self.setting.rules + ((ExitChallengeRule(),) if self.watched else ())
        self.setting = replace(self.setting, network=self.network, rules=rules)
        self.chain = ChainId(self.env.chain)

    def exit(self, owner: str) -> int:
        """Take everything out of an account by the exit rule; return what arrived."""
        token, payee = self.env.at["DevToken"], self.env.actor("payee")
        self.call("Vault", "exit", 0, token, payee, sender=owner)
        return int(self.env.call("DevToken", "balanceOf", payee).value)


def net_with_position(**options: bool) -> ExitNet:
    """Return a chain on which alice is long 4 ETH, and has paid her fee."""
    net = ExitNet(**options)
    fund(net, account_id(net.env.actor("alice")), 1_000 * USD)
    fund(net, pool_account(net.network, net.chain), 5_000 * USD)
    fund(net, system_account(net.network, SystemAccount.INSURANCE), 1_000 * USD)
    net.call("Perps", "request_credit", 0, 410 * USD, sender="alice")
    net.run(net.setting.parameters.clearing.netting_ticks)  # the pool now has credit too
    trade(net.env, "alice", 4 * E8, call=net.call)
    net.run(12)
    return net


def close_at_a_loss(net: ExitNet) -> None:
    """Let the price fall and alice close."""
    net.eth = 1_900
    set_price(net.env, "ETH", 1_900)
    close(net.env, "alice", 4 * E8, call=net.call)


@pytest.mark.slow
def test_a_loser_cannot_take_its_collateral_out_before_its_loss_is_cleared() -> None:
    net = net_with_position()
    insurance = system_account(net.network, SystemAccount.INSURANCE)
    for _ in range(3):  # repeated attempts fail too
        net.call("Vault", "start_exit", 0, sender="alice")
        net.run(2)
        net.env.mine(EXIT_DELAY)
        with pytest.raises(Reverted, match="no exit under way"):
            net.exit("alice")
    close_at_a_loss(net)
    net.run(12)
    assert net.balance(insurance) == 1_000 * USD  # her own collateral paid
    for _ in range(CREDIT_LIFE_S):
        net.env.mine()
    left = net.balance(account_id(net.env.actor("alice")))
    net.call("Vault", "start_exit", 0, sender="alice")  # no liabilities, so no challenge
    net.run(2)
    net.env.mine(EXIT_DELAY)
    assert net.exit("alice") == left > 590 * USD


@pytest.mark.slow
def test_without_the_rule_a_losing_account_exits_with_all_its_collateral() -> None:
    net = net_with_position(watched=False)
    collateral = net.balance(account_id(net.env.actor("alice")))
    net.call("Vault", "start_exit", 0, sender="alice")
    net.run(2)
    net.env.mine(max(EXIT_DELAY, CREDIT_LIFE_S))
    close_at_a_loss(net)
    assert net.exit("alice") == collateral


@pytest.mark.slow
def test_a_position_on_another_chain_blocks_the_exit() -> None:
    net = net_with_position(venues=False)
    net.call("Vault", "start_exit", 0, sender="alice")
    net.run(2)
    net.env.mine(EXIT_DELAY)
    with pytest.raises(Reverted, match="no exit under way"):
        net.exit("alice")


@pytest.mark.slow
def test_a_gain_in_the_queue_counts_for_the_winner():
    net = ExitNet()  # transfers above 100,000 dollars an hour are queued
    env, alice = net.env, account_id(net.env.actor("alice"))
    fund(net, alice, 220_000 * USD)
    fund(net, pool_account(net.network, net.chain), 5_000_000 * USD)
    net.call("Perps", "request_credit", 0, 105_000 * USD, sender="alice")
    net.run(4)
    trade(env, "alice", 500 * E8, call=net.call)
    net.run(8)
    net.eth = 2_300
    set_price(env, "ETH", 2_300)
    close(env, "alice", 500 * E8, call=net.call)
    net.run(9)
    (leaf,) = queued_leaves(net.table, env.at["Vault"])
    assert net.snapshot.margins[alice].equity > 350_000 * USD
    for _ in range(2):
        env.mine(25)
        net.call("Vault", "finish", leaf)
    assert 350_000 * USD < net.view().margins[alice].equity < 370_000 * USD


@pytest.mark.parametrize("dollars", [50_000, 200_000], ids=["at once", "queued"])
def test_a_forged_transfer_never_lowers_the_victims_equity(dollars):
    net = ExitNet()
    env, alice = net.env, account_id(net.env.actor("alice"))
    thief = account_id(env.actor("thief"))
    fund(net, alice, 200_000 * USD)
    before = net.view().margins[alice].equity
    move = (alice, thief, env.at["DevToken"], dollars * USD, 77, env.now + 99)
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), *move)
    net.call("Vault", "transfer", *env.proven(leaf), *move)
    margins = net.view().margins
    assert margins[alice].equity == before
    assert thief not in margins
