"""The manual's commands lead to a first decision, with Aave at its known addresses."""

import os
import re
from pathlib import Path

import pytest

from keeper.venues import close_contract
from tests.support import preloaded
from tests.support.anvil import anvil_binary
from tests.support.liquidator.new_user import Newcomer, lines, newcomer
from tests.support.protocols.lending import USD

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]


async def forked(user: Newcomer, line: str, *, fails: bool = False) -> str:
    """Type a command that the test also runs in a fresh process, without its imports' cost."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(preloaded.FOLDER), prepend=os.pathsep)
        return await user.types(line, fails=fails)


@pytest.mark.fresh_processes
async def test_the_manuals_commands_lead_to_a_first_decision(
    anvil_binary: Path, tmp_path: Path
) -> None:
    setup, init, add, run = lines()
    assert setup == "scripts/setup --minimal && source .venv/bin/activate"
    assert run == "keeper run --home ~/keeper"
    async with newcomer(anvil_binary, tmp_path) as user:
        types = user.types
        assert re.search("address +0x[0-9a-fA-F]{40}", await types(user.init(init)))
        wrong = await forked(user, f"{add} --set=pool={user.made.weth.address}", fails=True)
        assert "does not answer as an Aave v3 pool" in wrong
        away = await forked(user, add.replace("aave_v3@", "morpho_blue@"), fails=True)
        assert "does not answer as Morpho Blue" in away
        typo = await forked(user, f"{add} --set=morpho=0x{'11' * 20}", fails=True)
        assert "has no code on this chain" in typo
        output = await types(add)
        assert "wrote [venues.base] into" in output
        assert "next: keeper run --home" in output
        assert "[venues.base] already" in await forked(user, add, fails=True)
        venue_status = await user.decides()
        assert venue_status["acts"] == {"recorded": 1}, venue_status
        assert venue_status["predicted_uusd"] > 100 * USD
        assert close_contract.MISSING in venue_status["notes"]
        await forked(user, "keeper mode live --home ~/keeper")
        unsold = f"{add} --name kept --set sales= --set router= --set quoter="
        assert "`keep_collateral = true`" in await forked(user, unsold, fails=True)
        assert "wrote [venues.kept]" in await forked(user, f"{unsold} --set keep_collateral=true")
