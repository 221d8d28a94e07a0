"""A network's addresses prove how its contracts were created."""

from pathlib import Path

import pytest

from keeper.common.units import ChainId
from keeper.contracts import artifact
from tests.support.anvil import chain_of
from tests.support.general_properties.creation import Change, changes, outcome

pytestmark = pytest.mark.anvil


async def test_verify_refuses_other_creation_code_and_other_arguments(anvil_binary: Path) -> None:
    size = len(artifact("Vault").bytecode)
    same_runtime_code, exit_delay = Change("Vault", size - 30), Change("Vault", size + 95)
    async with chain_of(anvil_binary, ChainId(31501)) as anvil:
        assert {same_runtime_code, exit_delay} <= set(await changes(anvil))
        for change in (same_runtime_code, exit_delay):
            assert await outcome(anvil, change, {}) == "refused"
