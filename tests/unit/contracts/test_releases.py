"""Deployed code is attributed to the release that compiled it."""

from dataclasses import replace

import pytest

from keeper.contracts import artifact
from keeper.contracts.releases import CURRENT_VERSION, defects, describe, release_of
from keeper.network.deploy.creation import (
    Arguments,
    Delays,
    VaultRules,
    chain_creations,
    successor_creations,
)
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from tests.support.released_contracts import COMMITS, released_code, released_creation, sample_code


@pytest.mark.parametrize("version", COMMITS)
@pytest.mark.parametrize(
    "name", ["Awards", "Bonds", "Breaker", "Committee", "Escrow", "Intents", "Perps", "Vault"]
)
def test_released_contracts_are_recognised(name, version):
    code = released_code(name, version)
    same_as_now = code == sample_code(artifact(name).bytecode)
    same_later = (version, name) in ((1, "Intents"), (3, "Bonds"))
    assert release_of(name, code) == (CURRENT_VERSION if same_as_now else version + same_later)


def test_immutables_do_not_matter_but_every_byte_of_code_does():
    code = sample_code(artifact("Vault").bytecode)
    assert release_of("Vault", code[:-1] + b"\1") == CURRENT_VERSION
    for at in (0, len(code) // 2, len(code) - 400):
        assert release_of("Vault", code[:at] + bytes([code[at] ^ 1]) + code[at + 1 :]) is None
    assert release_of("Vault", code + b"\0") is None
    assert release_of("Vault", b"") is None
    assert release_of("Perps", code) is None
    assert release_of("Elsewhere", code) is None


def test_the_description_states_whether_real_money_is_at_risk():
    assert defects({"Vault": CURRENT_VERSION, "Bonds": CURRENT_VERSION}) == []
    assert "must not hold real money" in describe(defects({"Bonds": 2}))
    assert "lesser defects, which can still cost money" in describe(defects({"Breaker": 2}))


@pytest.mark.parametrize("version", [4, 5, 6])
def test_a_chain_and_its_next_vault_have_the_released_creation_code(version):
    arguments = Arguments(b"\1" * 20, Delays(), True, (), {}, wrapped=b"\2" * 20).publish()
    chain = ChainSpec(1, (), (), (), version=version, arguments=arguments)
    made = chain_creations(bytes(32), Parameters.devnet([1]), chain, hub=True)
    chain = replace(chain, contracts=made.listed())
    successor = successor_creations(chain, chain.vault, VaultRules(1, 1, 1, {}, bytes(20)))
    assert made.factory_code.startswith(released_creation("Factory", version))
    for name, creation in (*made.by_name.items(), *successor.by_name.items()):
        assert creation.code.startswith(released_creation(name, version)), name
