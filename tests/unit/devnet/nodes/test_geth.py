"""The devnet says how to get geth, what needs anvil, and which of geth's errors are unexpected."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import LocalError, UnreachableError
from keeper.devnet.chains import AnvilSpec
from keeper.devnet.nodes import geth


def test_without_geth_and_go_the_error_says_how_to_get_it(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UnreachableError, match="no Go to build it"):
        geth.ensure_geth(tmp_path)


async def test_a_geth_that_fails_is_named_and_leaves_no_folder(tmp_path):
    with pytest.raises(LocalError, match="/bin/false"):
        await geth.initialize(Path("/bin/false"), AnvilSpec(1), tmp_path / "geth-1", 0)
    assert not (tmp_path / "geth-1").exists()


def test_only_errors_that_no_code_expects_are_counted_by_method_and_text(tmp_path):
    answers = [
        ("eth_call", "execution reverted: perps: no pending order"),
        ("eth_sendRawTransaction", "already known"),
        ("eth_getTransactionReceipt", "transaction indexing is in progress"),
        (
            "eth_getLogs",
            "failed to retrieve log value pointer after last block 4: pebble: not found",
        ),
        ("eth_estimateGas", "gas required exceeds allowance (16777216)"),
        ("eth_sendRawTransaction", "intrinsic gas too low"),
        ("eth_call", f"historical state {'ab' * 32} is not available"),
        ("eth_call", f"historical state {'12' * 32} is not available"),
        ("eth_sendRawTransaction", "txpool is full"),
    ]
    lines = [json.dumps({"msg": f"Served {method}", "err": text}) for method, text in answers]
    folder = geth.chain_folder(tmp_path, 1)
    folder.mkdir()
    (folder / geth.LOG).write_text("\n".join([*lines, '{"msg": "Stopping"}', "Fatal: cut off"]))
    assert geth.node_report(tmp_path) == {}
    (folder / geth.VERSION).write_text("Geth/v1")
    assert geth.node_report(tmp_path) == {
        "client": "Geth/v1",
        "unexpected_rpc_errors": {
            "eth_call: historical state … is not available": 2,
            "eth_sendRawTransaction: txpool is full": 1,
            "eth_sendRawTransaction: intrinsic gas too low": 1,
            "eth_estimateGas: gas required exceeds allowance (…)": 1,
        },
    }


@pytest.mark.parametrize(
    ("words", "named"),
    [("up --scenario guard", "guard"), ("up --aave", "--aave"), ("chains --loan", "--loan")],
)
def test_what_needs_anvil_is_refused_at_once(tmp_path, words, named):
    options = "--client", "geth", "--dir", str(tmp_path / "net")
    error = str(CliRunner().invoke(app, ["devnet", *words.split(), *options]).exception)
    assert ("only anvil supports" in error, named in error) == (True, True)
    assert not (tmp_path / "net").exists()
