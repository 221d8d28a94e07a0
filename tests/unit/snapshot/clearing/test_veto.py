"""A queued decision that consensus never made is stopped, and a legitimate one is left alone."""

from keeper.common.hashing import keccak
from keeper.snapshot.clearing.veto import VetoRule, legitimate_leaves
from tests.support.models.clearing import FIRST_NETWORK, USD, A, B, ClearingEnv, address, trader

ALICE = trader(1)
FORGED = keccak(b"forged")


def guarded_env():
    return ClearingEnv(rules=(*ClearingEnv().rules, VetoRule()))


def queue(env, leaf, chain=A, amount=1):
    signature = "Queued(bytes32,bytes32,address,uint256,uint64)"
    types = ["address", "uint256", "uint64"]
    env.chains[chain].log("Vault", signature, [leaf, ALICE], types, env.token(chain), amount, 2**40)


def stops(env):
    return [decision for decision in env.view().decisions if decision.kind == "Stop"]


def test_a_forged_leaf_is_stopped_once_at_the_vault_that_queued_it():
    env = guarded_env()
    queue(env, FORGED, B)
    (stop,) = stops(env)
    assert (stop.chain, stop.contract, stop.fields) == (B, address(B, "Vault"), (FORGED,))
    assert stop.expiry > env.chains[B].now
    assert stops(env) == [], "the veto is in flight"


def test_a_flood_of_forgeries_is_stopped_sixteen_in_each_view():
    env = guarded_env()
    leaves = {keccak(bytes([number])) for number in range(20)}
    for leaf in leaves:
        queue(env, leaf)
    first, second = stops(env), stops(env)
    assert (len(first), len(second)) == (16, 4)
    assert {decision.fields[0] for decision in (*first, *second)} == leaves


def test_a_release_of_the_network_waits_in_the_queue_for_as_long_as_it_takes():
    env = guarded_env()
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_withdraw(ALICE, A, 1_000 * USD)
    (release,) = env.view().decisions
    env.view()
    queue(env, release.leaf)
    queue(env, FORGED)
    for chain in env.chains.values():
        chain.elapse(release.expiry - chain.now + 10)
    stopped = {decision.fields[0] for _ in range(4) for decision in stops(env)}
    assert stopped == {FORGED}
    assert release.leaf in legitimate_leaves(env.snapshot.state.rules)
    assert legitimate_leaves({}) == frozenset()


def test_the_largest_forgery_is_stopped_first():
    env = guarded_env()
    for number in range(70):
        queue(env, keccak(bytes([number])))
    queue(env, b"\xff" * 32, amount=2)
    assert (b"\xff" * 32,) in [decision.fields for decision in stops(env)]


def test_a_veto_lasts_sixty_blocks_on_the_first_contracts():
    env = ClearingEnv(network=FIRST_NETWORK, rules=(VetoRule(),))
    queue(env, FORGED)
    (stop,) = stops(env)
    (cut,) = (block for block in env.snapshot.header.cut if block.chain == A)
    assert stop.expiry == cut.number + FIRST_NETWORK.chain(A).finality_depth + 60
