"""Only this release's code is recognised, and it is that of the released contract version."""

from dataclasses import replace

import pytest

from keeper.contracts import artifact
from keeper.contracts.releases import PROVEN_VERSIONS, is_released
from keeper.network.deploy.creation import (
    Arguments,
    Delays,
    VaultRules,
    chain_creations,
    successor_creations,
)
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from tests.support.releases.released_contracts import released_creation, sample_code


def test_immutables_do_not_matter_but_every_byte_of_code_does():
    code = sample_code(artifact("Vault").bytecode)
    assert is_released("Vault", code[:-1] + b"\1")
    for at in (0, len(code) // 2, len(code) - 400):
        assert not is_released("Vault", code[:at] + bytes([code[at] ^ 1]) + code[at + 1 :])
    assert not is_released("Vault", code + b"\0")
    assert not is_released("Vault", b"")
    assert not is_released("Perps", code)


@pytest.mark.slow
@pytest.mark.parametrize("version", PROVEN_VERSIONS)
def test_a_chain_and_its_next_vault_have_the_released_creation_code(version):
    arguments = Arguments(b"\1" * 20, Delays(), True, (), {}, wrapped=b"\2" * 20).publish()
    chain = ChainSpec(1, (), (), (), version=version, arguments=arguments)
    made = chain_creations(bytes(32), Parameters.devnet([1]), chain, hub=True)
    chain = replace(chain, contracts=made.listed())
    successor = successor_creations(chain, chain.vault, VaultRules(1, 1, 1, {}, bytes(20)))
    assert made.factory_code.startswith(released_creation("Factory", version))
    for name, creation in (*made.by_name.items(), *successor.by_name.items()):
        assert creation.code.startswith(released_creation(name, version)), name
