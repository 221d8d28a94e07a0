"""The home of a standalone keeper on a chain with real Aave, and `keeper guard` on it."""

from pathlib import Path

from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import LocalError
from keeper.settings import home as home_folder
from keeper.settings.encryption_key import remember_public_key
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.protocols.lending import Lending

OWNER = 1


def keeper(home: Path, *arguments: str) -> str:
    """Run `keeper guard` and return what it prints, or the one paragraph of its refusal."""
    options = ["guard", *arguments, "--home", str(home)]
    done = CliRunner().invoke(app, options, env={"KEEPER_PASSWORD": "guard", "COLUMNS": "400"})
    if isinstance(done.exception, LocalError):
        output = done.exception
        assert output.where
        assert output.remedy
        return f"error: {output}"
    assert done.exit_code == 0, (done.output, done.exception)
    return done.output


def create_home(env: Lending, home: Path) -> Path:
    """Return the home of a standalone keeper for the lending market."""
    anvil = env.harness.anvil
    keys = home_folder.create(
        home, None, {anvil.chain: (f"ws://127.0.0.1:{anvil.port}",)}, "guard",
        mode="shadow", p2p_port=None, http_port=9640, work=TEST_KDF_COST,
    )  # fmt: skip
    remember_public_key(home, keys.operator)
    aave, dex = env.aave, env.dex
    section = f"""
[venues.aave]
kind = "aave_v3"
chain = {anvil.chain}
pool = "{aave.pool.address}"
data = "{aave.data_provider.address}"
oracle = "{aave.oracle.address}"
tokens = {{ WETH = "{env.weth.address}", USDC = "{env.usdc.address}" }}
coin = "WETH"
router = "{dex.router02.address}"
quoter = "{dex.quoter.address}"
sales = ["WETH USDC 500"]
"""
    wrong = section.replace("venues.aave", "venues.wrong").replace(
        aave.pool.address, dex.quoter.address
    )
    away = section.replace("venues.aave", "venues.away").replace(str(anvil.chain), "10")
    blue = f"""
[venues.blue]
kind = "morpho_blue"
chain = {anvil.chain}
blue = "{dex.quoter.address}"
oracle = "{aave.oracle.address}"
coin = "{env.weth.address}"
router = "{dex.router02.address}"
quoter = "{dex.quoter.address}"
"""
    path = home / "keeper.toml"
    path.write_text(path.read_text() + section + wrong + away + blue)
    return home
