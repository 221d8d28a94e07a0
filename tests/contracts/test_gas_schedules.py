"""The contracts behave the same under Osaka's and Amsterdam's gas prices.

A mirrored env repeats every transaction on a second EVM and fails if result or logs differ.
"""

import pytest

from keeper.contracts import artifact, deploy_data
from tests.support.chains.breaker_votes import by_quorum
from tests.support.contracts import BREAKER_STEPS, HAND_OVER, USD, build_env, fund
from tests.support.gas.amsterdam import Machine, node_process
from tests.support.gas.contract_gas import fallback, intent_rows, osaka, withdrawal
from tests.support.releases.released_contracts import released_creation

pytestmark = pytest.mark.npm


@pytest.fixture(scope="module")
def process():
    with node_process() as running:
        yield running


def deposit_and_release(env):
    """Deposit into a vault whose outflow limit was set while it was empty, then release."""
    scope = env.at["DevToken"].rjust(32, b"\0")
    env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS)
    env.call("Vault", "bind", env.at["Breaker"], sender="deployer")
    by_quorum(env, "set_guard", env.at["Vault"], True)
    by_quorum(env, "set_outflow", scope, 3_600, 700_000, 10**11, 0)
    fund(env, "trader", 150_000 * USD)
    withdrawal(env, nonce=1)
    return env.call("Breaker", "outflows", scope).value[5]


@pytest.mark.parametrize("fork", ["osaka", "amsterdam"])
def test_the_first_deposit_is_counted_and_can_be_released(process, fork):
    env = build_env(exact=True, mirror=Machine(process, fork))
    assert deposit_and_release(env) == 149_999 * USD


def test_the_released_vault_fails_that_test_under_amsterdam(process):
    env = build_env(exact=True, mirror=Machine(process, "amsterdam"))
    data = deploy_data("Vault", env.at["Snapshots"], 50, 200, HAND_OVER, [], [], bytes(20))
    data = data.replace(artifact("Vault").bytecode, released_creation("Vault", 2))
    env._deploy("Vault", data, artifact("Vault").abi)
    with pytest.raises(AssertionError, match=r"Vault\.release differs"):
        deposit_and_release(env)


def test_trades_a_liquidation_and_an_intent_work_under_amsterdam(process):
    def amsterdam(size):
        return build_env(True, size, mirror=Machine(process, "amsterdam"))

    assert fallback(amsterdam) > 0
    assert next(intent_rows(amsterdam)).gas > next(intent_rows(osaka)).gas
    assert len(list(intent_rows(amsterdam))) == 3


def test_both_evms_charge_the_same_under_osaka(process):
    mirrored = intent_rows(lambda size: build_env(True, size, mirror=Machine(process, "osaka")))
    for ours, theirs in zip(intent_rows(osaka), mirrored, strict=True):
        assert ours.gas == pytest.approx(theirs.gas, abs=200)  # seals have random zero bytes
