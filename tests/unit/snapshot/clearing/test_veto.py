"""A queued decision that consensus never made is stopped, and a legitimate one is left alone."""

from keeper.common.hashing import keccak
from keeper.snapshot.clearing.veto import VetoRule, legitimate_leaves
from tests.support.clearing_model import USD, A, B, World, address, trader

ALICE = trader(1)
FORGED = keccak(b"forged")


def guarded_world():
    return World(rules=(*World().rules, VetoRule()))


def queue(world, leaf, chain=A):
    signature = "Queued(bytes32,bytes32,address,uint256,uint64)"
    types = ["address", "uint256", "uint64"]
    world.chains[chain].log("Vault", signature, [leaf, ALICE], types, world.token(chain), 1, 2**40)


def stops(world):
    return [one for one in world.view().decisions if one.kind == "Stop"]


def test_a_forged_leaf_is_stopped_once_at_the_vault_that_queued_it():
    world = guarded_world()
    queue(world, FORGED, B)
    (stop,) = stops(world)
    assert (stop.chain, stop.contract, stop.fields) == (B, address(B, "Vault"), (FORGED,))
    assert stop.expiry > world.chains[B].now
    assert stops(world) == [], "the veto is in flight"


def test_a_flood_of_forgeries_is_stopped_sixteen_in_each_view():
    world = guarded_world()
    leaves = {keccak(bytes([number])) for number in range(20)}
    for leaf in leaves:
        queue(world, leaf)
    first, second = stops(world), stops(world)
    assert (len(first), len(second)) == (16, 4)
    assert {one.fields[0] for one in (*first, *second)} == leaves


def test_a_release_of_the_network_waits_in_the_queue_for_as_long_as_it_takes():
    world = guarded_world()
    world.deposit(ALICE, A, 1_000 * USD)
    world.request_withdraw(ALICE, A, 1_000 * USD)
    (release,) = world.view().decisions
    world.view()
    queue(world, release.leaf)
    queue(world, FORGED)
    for chain in world.chains.values():
        chain.elapse(release.expiry - chain.now + 10)
    stopped = {one.fields[0] for _ in range(4) for one in stops(world)}
    assert stopped == {FORGED}
    assert release.leaf in legitimate_leaves(world.snapshot.book.rules)
    assert legitimate_leaves({}) == frozenset()
