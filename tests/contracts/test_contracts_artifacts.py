"""Properties of the committed artifacts; `scripts/check` compares them with their sources."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from keeper.common.hashing import type_hash
from keeper.contracts import artifact, decode_result, deploy_data, encode_call, topic
from keeper.contracts.releases import is_released
from keeper.network.deploy.creation import Creation
from keeper.network.verify.constructors import MAX_MARKETS
from tests.support.contracts import ContractEnv, hexed, perps_args, perps_markets

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "keeper" / "contracts"
NAMES = sorted(path.stem for path in FOLDER.glob("*.vy") if path.stem[0].isupper())


def test_the_check_names_a_stale_artefact(tmp_path: Path) -> None:
    committed = json.loads((FOLDER / "artifacts" / "DevFeed.json").read_text())
    code = f"""
import importlib.machinery, importlib.util, pathlib, sys
loader = importlib.machinery.SourceFileLoader("cc", {str(ROOT / "scripts/compile-contracts")!r})
module = importlib.util.module_from_spec(importlib.util.spec_from_loader("cc", loader))
loader.exec_module(module)
module.ARTIFACTS = pathlib.Path({str(tmp_path)!r})
sys.exit(module.main(["--check", "DevFeed"]))
"""
    committed["bytecode"] += "00"
    (tmp_path / "DevFeed.json").write_text(json.dumps(committed))
    (tmp_path / "Gone.json").write_text("{}")
    result = subprocess.run(
        [sys.executable, "-B", "-c", code],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 1
    assert "DevFeed: the committed artefact is not that of the source" in result.stdout
    assert "Gone: an artefact without a source" in result.stdout


@pytest.mark.parametrize("name", NAMES)
def test_every_contract_fits_a_chain_and_is_documented(name: str) -> None:
    source = (FOLDER / f"{name}.vy").read_text()
    assert "@license Apache-2.0" in source
    assert "@notice" in source
    compiled = artifact(name)
    assert len(compiled.bytecode) < 2 * 24_576  # EIP-3860
    for block in source.split("@external\n")[1:]:
        head = block[: block.index('"""') + 3] if '"""' in block else block
        assert '"""' in head, f"{name}: {block.splitlines()[1]} has no NatSpec"


@pytest.mark.parametrize("name", [name for name in NAMES if name != "Breaker"])
def test_no_contract_that_holds_value_has_an_owner(name: str) -> None:
    # The breaker holds no funds. Its governor's power to pause is documented.
    functions = {e["name"] for e in artifact(name).abi if e["type"] == "function"}
    banned = {"set_owner", "transfer_ownership", "pause", "upgrade", "set_admin", "rescue"}
    assert not functions & banned


@pytest.mark.usefixtures("py_evm")
def test_deployed_code_leaves_room_below_the_limit(env: ContractEnv) -> None:
    """The limit is EIP-170's. A venue's market parameters count, because they are immutables."""
    sizes = {name: len(env.boa_env.get_code(hexed(at))) for name, at in env.at.items()}
    assert max(sizes.values()) < 24_576 - 1_000, sizes


def test_the_factory_accepts_a_venue_with_the_most_markets(env: ContractEnv) -> None:
    terms = perps_markets(env)[0][1:]
    markets = [(number.to_bytes(32), *terms) for number in range(1, MAX_MARKETS + 1)]
    factory = env.deploy("Factory", bytes(20))
    made = Creation(factory, deploy_data("Perps", *perps_args(env, markets=markets)), bytes(32), ())
    env.call("Factory", "deploy", made.code, made.salt, [])
    env.at["Perps"] = made.address
    assert len(env.call("Perps", "markets").value) == MAX_MARKETS


@pytest.mark.usefixtures("py_evm")
def test_really_deployed_code_is_recognised(env: ContractEnv) -> None:
    for name in set(NAMES) & set(env.at):
        assert is_released(name, env.boa_env.get_code(hexed(env.at[name]))), name


def test_calls_are_encoded_by_name() -> None:
    assert encode_call("DevToken", "mint", b"\x01" * 20, 5)[:4].hex() == "40c10f19"
    assert decode_result("DevToken", "decimals", bytes(31) + b"\x06") == (6,)
    assert topic("Vault", "Balance") == type_hash("Balance(bytes32,address,uint256)")
    assert deploy_data("DevToken", "a", "b", 6).startswith(artifact("DevToken").bytecode)
    with pytest.raises(KeyError, match="has no function nothing"):
        encode_call("DevToken", "nothing")
