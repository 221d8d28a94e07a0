"""The devnet sections of the guides to bitcoin deposits and statements of account work."""

import re
import shutil

import pytest
import trio

from tests.support.manual import examples_of
from tests.support.shell import Shell
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.long]


ASKS_FOR_A_PASSWORD = "keeper trade bitcoin (key|exit)"
MISTAKES = """
OTHER=$(keeper trade bitcoin key other.key --json | field public)
! keeper trade bitcoin register $OTHER --key eth.key --home net/keeper-0
! keeper trade bitcoin ask 50000000 $(field address < wallet.json) --key eth.key --home net/keeper-0
keeper trade bitcoin exit "$(field line < deposit.json)" $(field address < wallet.json) \\
    --key exit.key \\
  --daemon $(field daemon < wallet.json) || true
"""


async def follow(guide, folder, *more):
    """Run a guide's devnet section, and return the output of its steps."""
    page = examples_of(f"how-to/{guide}")
    section = page.partition("## Try it on a devnet")[2].partition("\n## ")[0]
    start, *steps = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    shell = Shell(folder)
    async with shell.terminal(start, "running in", 300):
        with fail_after(300), (folder / "steps.log").open("wb") as log:
            text = re.sub(ASKS_FOR_A_PASSWORD, r"echo word | \g<0>", "\n".join((*steps, *more)))
            options = shell.shell | {"start_new_session": True}  # without a terminal
            done = await trio.run_process(
                ["bash", "-exc", text], stdout=log, check=False, **options
            )
    output = (folder / "steps.log").read_text()
    assert done.returncode == 0, output
    return output


@pytest.mark.skipif(shutil.which("litecoind") is None, reason="needs litecoind")
async def test_coins_are_deposited_and_withdrawn(tmp_path, anvil_binary):
    output = await follow("deposit-bitcoin.md", tmp_path, MISTAKES)
    assert "[ 4 = 4 ]" in output.replace("'", "")
    for refusal in ("already has the permanent exit key", "not 50000000", "repeat this after 20"):
        assert refusal in output


async def test_a_statement_is_proven_verified_and_opened(tmp_path, anvil_binary):
    assert "The statement is by the owner of" in await follow("prove-solvency.md", tmp_path)
