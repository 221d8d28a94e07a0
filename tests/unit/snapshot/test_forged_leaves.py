"""Which uses of an unknown leaf count as the theft of the group key."""

from dataclasses import replace

import pytest

from keeper.chain.index.table import FOLDING
from keeper.network.epoch.member import rules
from keeper.snapshot.committee.rotation import rotation_of
from tests.simulation.test_margin_breaker_rule import BreakerEnv
from tests.support.models.clearing import A, ClearingEnv
from tests.support.models.orders import CURRENT


@pytest.mark.parametrize(("contract", "stolen"), [("Intents", (1,)), ("Standby", ())])
def test_a_forgotten_leaf_that_needs_votes_revokes_no_key(contract, stolen):
    env = ClearingEnv(rules=rules(), network=CURRENT)
    env.chains[A].table = FOLDING
    env.view()
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)", [b"\1" * 32, bytes(32)]
    env.chains[A].log(contract, *event, ["uint256"] * 4, 1, 0, 0, 0)
    assert rotation_of(env.view().state).stolen == stolen


def test_a_leaf_that_a_cursed_chain_repeats_revokes_no_key():
    env = BreakerEnv(rules=rules(), network=CURRENT)
    env.chains[A].table = FOLDING
    reverted = env.view().cut[A].head
    env.forged, env.forgers = (replace(reverted, hash=b"\x66" * 32),), 2
    env.view()
    env.forged, env.forgers = (), 0
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)", [b"\1" * 32, bytes(32)]
    env.chains[A].log("Intents", *event, ["uint256"] * 4, 1, 0, 0, 0)
    assert rotation_of(env.view().state).stolen == ()
