"""Deriving a snapshot does not raise, whatever the chains hold."""

from dataclasses import dataclass, replace

import pytest

from keeper.chain.index.table import FOLDING
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction
from keeper.network.epoch.member import rules
from keeper.settings.parameters import Parameters
from keeper.snapshot import forgery
from keeper.snapshot.clearing import breakers, credit, exit_challenge, release, transfer, veto
from keeper.snapshot.committee import rotation
from keeper.snapshot.competition import award, open_awards, payout, penalties
from keeper.snapshot.decisions import MAX_NONCE, DecisionRule
from keeper.snapshot.derive import MAX_DECISIONS, derive
from keeper.snapshot.holdings import MAX_LEG
from keeper.snapshot.settlement import attest, flow
from tests.simulation.margin.breaker_model import BreakerEnv, graded, never_stale_parameters
from tests.support.models import clearing as clearing_model
from tests.support.models.clearing import HOUSE, NETWORK, USD, A, B, ClearingEnv, fields, trader

ALICE = trader(1)


def set_credit(env, account, limit, nonce, expiry):
    event, types = "CreditSet(bytes32,uint256,uint64,uint64)", ["uint256", "uint64", "uint64"]
    env.chains[B].log("Perps", event, [account], types, limit, nonce, expiry)


def log_given(env, contract, leaf, account=bytes(32), epoch=1):
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)"
    types = ["uint32", "bytes32", "address", "uint256"]
    env.chains[B].log(contract, event, [leaf, account], types, epoch, bytes(32), bytes(20), 0)


@pytest.mark.parametrize(("nonce", "answers"), [(7, 2), (MAX_NONCE, 0)])
def test_a_forged_nonce_is_answered_or_skipped(nonce, answers):
    env = BreakerEnv(rules=rules(), parameters=never_stale_parameters())
    graded(env.chains[B], GLOBAL_SCOPE, RestrictedAction.WITHDRAW, BreakerLevel.STOP, nonce, 0)
    set_credit(env, HOUSE, 10**9 * USD, nonce, MAX_NONCE)
    assert len([decision for _ in range(5) for decision in env.view().decisions]) == answers


def test_a_balance_beyond_128_bits_is_capped():
    env = ClearingEnv(rules=rules())
    env.deposit(ALICE, A, 2**192 - 1)
    assert env.view().legs[ALICE][0].size == MAX_LEG


def test_the_bounds_of_all_rules_fit_into_one_view_for_any_number_of_chains():
    modules = (breakers, transfer, payout, release, credit, flow, attest, rotation)
    bounds = [module.MAX_PER_VIEW for module in (*modules, exit_challenge, veto)]
    bounds.append(
        award.MAX_AWARDS_PER_VIEW
        + penalties.MAX_PENALTIES_PER_VIEW
        + open_awards.MAX_VOIDS_PER_VIEW
    )
    assert len(bounds) == len(rules())
    assert sum(bounds) <= MAX_DECISIONS


@pytest.mark.parametrize(("chains", "counts"), [(5, [10, 0, 0]), (12, [16, 8, 0])])
def test_revocations_for_many_chains_are_spread_over_views(chains, counts):
    ids = [A, B, *range(B + 1, A + chains)]
    network = replace(NETWORK, chains=tuple(map(clearing_model.chain_spec, ids)))
    env = ClearingEnv(network=network, rules=rules(), parameters=Parameters.devnet(ids))
    env.chains = {chain: clearing_model.ModelChain(chain, network) for chain in ids}
    env.chains[B].table = FOLDING
    for epoch in (1, 2):
        log_given(env, "Breaker", bytes([epoch]) * 32, epoch=epoch)
    views = [env.view() for _ in counts]
    assert not any(view.failures for view in views)
    decided = [
        [decision for decision in view.decisions if decision.kind == "Revocation"] for view in views
    ]
    assert [len(revocations) for revocations in decided] == counts
    revoked = sorted(
        (decision.chain, fields(decision)[0]) for revocations in decided for decision in revocations
    )
    assert revoked == [(chain, epoch) for chain in ids for epoch in (1, 2)]


@dataclass(frozen=True)
class Faulty(DecisionRule):
    name: str = "faulty"

    def derive(self, context, state):
        raise OverflowError("too large")


def test_a_rule_that_raises_is_reported_and_the_others_go_on():
    env = ClearingEnv(rules=(Faulty(), release.ReleaseRule()))
    env.deposit(ALICE, A, 100 * USD)
    env.request_withdraw(ALICE, A, 100 * USD)
    for chain in env.chains.values():
        chain.mine()
    snapshot, _ = derive(env.setting, env, env.snapshot, 1, 1, env.observed(1), {})
    assert snapshot.failures == ("rule faulty raised OverflowError: too large",)
    assert [decision.kind for decision in snapshot.decisions] == ["Release"]


@pytest.mark.parametrize(
    ("logged", "life", "taken_back"), [(True, 60, True), (False, 10**9, True), (False, 60, False)]
)
def test_a_forged_credit_is_replaced_by_zero(env, logged, life, taken_back):
    env.chains[B].table = FOLDING
    set_credit(env, ALICE, 10**9 * USD, 5, env.chains[B].now + life)
    if logged:
        log_given(env, "Perps", b"\1" * 32, ALICE)
    decided = [fields(decision)[:3] for _ in range(3) for decision in env.view().decisions]
    assert decided == [(ALICE, 0, 6)] * taken_back


@pytest.mark.parametrize("honest", [True, False])
def test_an_honest_leaf_that_is_delivered_late_is_no_forgery(honest):
    env = BreakerEnv(rules=rules(), parameters=never_stale_parameters())
    env.chains[B].table = FOLDING
    graded(env.chains[B], GLOBAL_SCOPE, RestrictedAction.WITHDRAW, BreakerLevel.STOP, 1, 0)
    (change,) = env.view().decisions
    env.chains[B].elapse(change.expiry - env.chains[B].now + 1)
    assert change not in env.view().state.outstanding
    assert forgery.unspent_in(env.snapshot.state.rules) == (change.leaf,)
    log_given(env, "Breaker", change.leaf if honest else b"\1" * 32)
    assert rotation.rotation_in(env.view().state.rules).stolen == (() if honest else (1,))


def test_a_pool_gets_a_credit_of_zero_during_a_curse_as_a_liveness_signal(env):
    set_credit(env, HOUSE, 0, 1, env.chains[B].now + 60)
    env.deposit(ALICE, A, 1_000 * USD)
    env.chains[B].set_position(ALICE, next(iter(env.prices)), 10**8, -2_000 * USD)
    graded(env.chains[A], GLOBAL_SCOPE, RestrictedAction.SIGN, BreakerLevel.CURSED, 1, 0)
    decided = [fields(decision)[:3] for _ in range(6) for decision in env.view().decisions]
    assert decided == [(HOUSE, 0, 2)]


@pytest.mark.parametrize(("filler", "paid"), [(ALICE, True), (bytes(32), False)])
def test_no_transfer_pays_the_zero_account_because_the_vault_rejects_it(env, filler, paid):
    env.deposit(HOUSE, B, 1_000 * USD)
    for account, total in ((filler, 5 * USD), (HOUSE, -5 * USD)):
        env.chains[B].log("Perps", "Realised(bytes32,int256)", [account], ["int256"], total)
    decided = [
        decision
        for _ in range(8)
        for decision in env.view().decisions
        if decision.kind == "Transfer"
    ]
    assert [fields(decision)[1] for decision in decided] == [filler] * paid
