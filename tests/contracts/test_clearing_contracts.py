"""The deployed contracts accept every decision that the rules derive from their logs.

Vyper contracts in memory ─ logs ─▶ Table ─▶ derive ─▶ decisions ─▶ calls.py ─▶ contracts
"""

from collections.abc import Iterator
from copy import copy
from dataclasses import replace

import pytest

from keeper.chain.index.observation import SeenCommitment
from keeper.common.formulas.liquidation_size import bonus_ppm
from keeper.contracts import leaves
from keeper.contracts.calls import execute
from keeper.contracts.records.bonds import bonds
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import withdraw_requests
from keeper.snapshot.competition.bids import Bid, make_vector
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, REVEAL_VIEWS
from keeper.snapshot.decisions import Decision
from tests.contracts.clearing_net import Net, fund
from tests.support.contracts import (
    E8,
    ETHER,
    USD,
    Reverted,
    account_id,
    close,
    keep_root,
    set_price,
    trade,
)
from tests.support.models.clearing import CREDIT_LIFE_S


@pytest.fixture(scope="module")
def opened() -> Net:
    """Return a chain on which alice holds 4 ETH long within a certified credit."""
    net = Net()
    alice = account_id(net.env.actor("alice"))
    fund(net, alice, 1_000 * USD)
    fund(net, pool_account(net.network, net.chain), 5_000 * USD)
    net.call("Perps", "request_credit", 0, 410 * USD, sender="alice")
    for _ in range(net.setting.parameters.clearing.netting_ticks):
        for credit in net.view().decisions:  # for alice and for the liquidity pool
            net.bring(credit)
    trade(net.env, "alice", 4 * E8, call=net.call)
    return net


@pytest.fixture
def net(opened: Net) -> Iterator[Net]:
    with opened.env.anchor():
        yield copy(opened)


@pytest.mark.slow
def test_release_and_transfer_on_real_contracts(net: Net) -> None:
    alice = account_id(net.env.actor("alice"))
    net.eth = 2_100
    set_price(net.env, "ETH", 2_100)
    close(net.env, "alice", 4 * E8, call=net.call)
    before = net.balance(alice)
    net.settle()
    profit = net.balance(alice) - before
    assert 390 * USD < profit < 400 * USD  # 400 less the venue's fees
    for _ in range(CREDIT_LIFE_S):
        net.env.mine()
    token = net.env.at["DevToken"]
    to = net.env.actor("alice")
    net.call("Vault", "request_withdraw", 0, token, before + profit, to, sender="alice")
    spec = net.network.chain(net.chain)
    assert [r.amount for r in withdraw_requests(spec, net.table)] == [before + profit]
    net.view()
    net.bring(net.only("Release"))
    assert net.balance(alice) == 0
    assert list(withdraw_requests(spec, net.table)) == []


def auction(net: Net, keepers: list[bytes]) -> Decision:
    """Let keepers bid falling prices for the one open task."""
    (task,) = net.competition.tasks
    vectors = [
        make_vector(
            net.competition.collecting,
            keeper,
            [Bid(task.target.subject, task.reserve + 9 - i)],
            bytes(32),
        )
        for i, keeper in enumerate(keepers)
    ]
    net.commitments = tuple(sorted(SeenCommitment(v.view, v.bidder, v.commitment) for v in vectors))
    net.pass_views(COMMIT_VIEWS)
    net.bodies = {vector.commitment: vector.encode() for vector in vectors}
    net.commitments, net.reveals = (), tuple(sorted(net.bodies))
    net.view()
    net.reveals = ()
    return net.only("Award")


def make_liquidatable(net: Net, price: int = 1_820) -> list[bytes]:
    """Bond two keepers and let the price fall until alice is liquidatable."""
    keepers = [net.env.actor(f"keeper {i}") for i in range(2)]
    for i in range(2):
        admin = net.env.actor("admin")
        net.call("Bonds", "join", admin, b"peer", sender=f"keeper {i}", value=100 * ETHER)
    spec = net.network.chain(net.chain)
    assert {b.free for b in bonds(spec, net.table).values()} == {100 * ETHER}
    net.eth = price
    set_price(net.env, "ETH", price)
    net.view()
    return keepers


@pytest.mark.slow
def test_winner_executes_by_certificate_and_is_paid(net: Net) -> None:
    keepers = make_liquidatable(net)
    award = auction(net, keepers)
    net.env.mine(net.setting.parameters.competition.start_blocks + 1)
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    receiver, size = account_id(keepers[0]), net.competition.awards[0].task.size
    call = execute(award, sealed.seal, sealed.proof(award.leaf), size, receiver)
    with pytest.raises(Reverted):
        net.send(call, "keeper 1")
    net.send(call, "keeper 0")
    net.settle()
    assert net.competition.awards == ()
    assert net.balance(receiver) > 0
    assert net.snapshot.margins[account_id(net.env.actor("alice"))].healthy


@pytest.mark.slow
@pytest.mark.parametrize("venues_own", [False, True], ids=["as computed", "as in 0.1.0"])
def test_an_account_pays_the_bonus_that_was_used_to_size_its_liquidation(
    net: Net, venues_own: bool
) -> None:
    """The account then ends at the target health. With the venue's fixed bonus, it ends below."""
    keepers = make_liquidatable(net, 1_863)
    award = auction(net, keepers)
    net.env.mine(net.setting.parameters.competition.start_blocks + 1)
    rules, alice = net.setting.parameters.liquidation, account_id(net.env.actor("alice"))
    margin, task = net.snapshot.margins[alice], net.competition.awards[0].task
    computed = bonus_ppm(margin.equity, margin.requirement, rules)
    assert award.fields[13] == computed < rules.bonus_max_ppm
    if venues_own:
        fields = (*award.fields[:13], 10**6, *award.fields[14:])
        leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*net.env.place("Awards"), *fields)
        award = replace(award, fields=fields, leaf=leaf)
    before = net.env.call("Perps", "realised", account_id(keepers[0])).value
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    receiver = account_id(keepers[0])
    proof = sealed.proof(award.leaf)
    net.send(execute(award, sealed.seal, proof, task.size, receiver), "keeper 0")
    bonus = net.env.call("Perps", "realised", receiver).value - before + award.fields[5]
    assert abs(bonus - task.value * (25_000 if venues_own else computed) // 10**6) <= 1
    after = net.view().margins[alice].health_ppm
    assert (after + 100 >= rules.target_health_ppm) is not venues_own


@pytest.mark.slow
def test_execution_by_a_later_rank_penalises_the_absent_winner(net: Net) -> None:
    keepers = make_liquidatable(net)
    award = auction(net, keepers)
    rules = net.setting.parameters.competition
    net.env.mine(rules.start_blocks + rules.exclusive_blocks + 1)
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    receiver, size = account_id(keepers[1]), net.competition.awards[0].task.size
    net.send(execute(award, sealed.seal, sealed.proof(award.leaf), size, receiver), "keeper 1")
    net.view()
    assert [(m.keeper, m.count) for m in net.competition.missed] == [(keepers[0], 1)]
    net.bring(net.only("Penalty"))
    stakes = bonds(net.network.chain(net.chain), net.table)
    assert stakes[keepers[0]].amount == 100 * ETHER - award.fields[12]


@pytest.mark.slow
def test_the_task_of_a_recovered_account_is_voided_by_attestation(net: Net) -> None:
    keepers = make_liquidatable(net)
    award = auction(net, keepers)
    fund(net, account_id(net.env.actor("alice")), 2_000 * USD)
    net.view()
    net.bring(net.only("Attestation"))
    net.env.mine(net.setting.parameters.competition.start_blocks)
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    call = execute(award, sealed.seal, sealed.proof(award.leaf), 4 * E8, b"\1" * 32)
    with pytest.raises(Reverted, match="task is done"):
        net.send(call, "keeper 0")
    net.view()
    assert net.competition.awards == ()


@pytest.mark.slow
def test_an_unrevealed_commitment_is_penalised_on_the_hub(net: Net) -> None:
    keepers = make_liquidatable(net)
    vector = make_vector(net.competition.collecting, keepers[0], [Bid(bytes(32), 1)], bytes(32))
    net.commitments = (SeenCommitment(vector.view, keepers[0], vector.commitment),)
    net.pass_views(COMMIT_VIEWS)
    net.commitments = ()
    net.pass_views(REVEAL_VIEWS)
    penalty = net.only("Penalty")
    net.bring(penalty)
    amount = penalty.fields[2]
    assert isinstance(amount, int)
    stakes = bonds(net.network.chain(net.chain), net.table)
    assert stakes[keepers[0]].amount == 100 * ETHER - amount
    assert net.view().state.outstanding == tuple(
        d for d in net.snapshot.state.outstanding if d.kind != "Penalty"
    )


def test_a_decision_with_one_changed_field_is_refused(net: Net) -> None:
    net.call("Perps", "request_credit", 0, 100 * USD, sender="bob")
    fund(net, account_id(net.env.actor("bob")), 1_000 * USD)
    net.view()
    credit = net.only("Credit")
    forged = replace(credit, fields=(credit.fields[0], 900 * USD, *credit.fields[2:]))
    with pytest.raises(Reverted, match="invalid Merkle proof"):
        net.bring(forged)
    net.bring(credit)


def test_a_large_transfer_without_consensus_is_stopped(net: Net) -> None:
    # A stolen group key can seal anything, but the transfer is not in the members' state.
    env, token = net.env, net.env.at["DevToken"]
    rich, thief = account_id(env.actor("rich")), account_id(env.actor("thief"))
    fund(net, rich, 150_000 * USD)
    net.view()
    move = {
        "source": rich,
        "to": thief,
        "token": token,
        "amount": 120_000 * USD,
        "nonce": 10**6,
        "expiry": env.now + 99,
    }
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **move)
    net.call("Vault", "transfer", *env.proven(leaf), *move.values())
    assert net.balance(rich) == 30_000 * USD
    net.view()
    stop = net.only("Stop")
    assert [d for d in net.view().decisions if d.kind == "Stop"] == []  # already pending
    net.bring(stop)
    assert (net.balance(rich), net.balance(thief)) == (150_000 * USD, 0)
    net.view()
    assert [d for d in net.snapshot.state.outstanding if d.kind == "Stop"] == []


def test_an_agreed_large_release_is_delayed_but_not_stopped(net: Net) -> None:
    env, token = net.env, net.env.at["DevToken"]
    fund(net, account_id(env.actor("rich")), 150_000 * USD)
    to = env.actor("payee")
    net.call("Vault", "request_withdraw", 0, token, 120_000 * USD, to, sender="rich")
    net.view()
    release = net.only("Release")
    net.bring(release)
    for _ in range(3):
        assert not [d for d in net.view().decisions if d.kind == "Stop"]
    for _ in range(2):
        env.mine(25)
        net.call("Vault", "finish", release.leaf)
    assert env.call("DevToken", "balanceOf", to).value == 120_000 * USD
    assert not [d for d in net.view().decisions if d.kind == "Stop"]
