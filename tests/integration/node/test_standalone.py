"""A standalone keeper: created by one command, ready when its chain responds, and able to join."""

import json
import os
import tomllib
from pathlib import Path

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.doctor import examine
from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId, Wei
from keeper.devnet.chains import free_port, mnemonic_key
from keeper.node.doctor.finding import Finding, Grade
from keeper.node.supervisor import locked
from keeper.settings import config, keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.standalone.node import StandaloneNode
from keeper.transactions.request import SenderRole, TransactionRequest
from keeper.web.client import get_json
from tests.support.anvil import chain_of
from tests.support.servers.web3signer import Web3Signer
from tests.support.timeouts import fail_after


def init(home: Path, *more: str) -> dict[str, object]:
    """Run `keeper init --standalone` and return what it prints."""
    options = ["init", str(home), "--standalone", "--quick-keys", "--json", *more]
    done = CliRunner().invoke(app, options, env={"KEEPER_PASSWORD": "alone"})
    if done.exception is not None and not isinstance(done.exception, SystemExit):
        raise done.exception
    assert done.exit_code == 0, done.output
    findings: dict[str, object] = json.loads(done.stdout)
    return findings


async def until(node: StandaloneNode, *codes: str) -> None:
    """Wait until a keeper gives exactly some reasons for not being ready."""
    with fail_after(20):
        while True:
            if {code for code, _ in node.health().reasons} == set(codes):
                return
            await trio.sleep(0.05)


async def headed(node: StandaloneNode) -> None:
    """Wait until every chain has a head."""
    with fail_after(60):
        while True:
            if all(one.head is not None for one in node.chain_health.values()):
                return
            await trio.sleep(0.05)


@pytest.mark.parametrize("offline", [True, False])
def test_the_doctor_examines_a_keeper_without_chains(tmp_path, monkeypatch, offline):
    monkeypatch.setenv("KEEPER_PASSWORD", "alone")
    init(tmp_path, "--http-port", str(free_port()))
    findings = {finding.check: finding for finding in examine(tmp_path, offline=offline)}
    assert "standalone keeper on 0 chains" in findings["network"].message
    assert findings["keys"].grade is not Grade.FAILURE


@pytest.mark.anvil
async def test_a_standalone_keeper_reports_its_chains(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEEPER_PASSWORD", "alone")
    home, port = tmp_path / "home", free_port()
    async with chain_of(anvil_binary) as anvil, chain_of(anvil_binary, 31502) as other:
        chains = [f"--rpc={one.chain}={one.url}" for one in (anvil, other)]
        created = await trio.to_thread.run_sync(lambda: init(home, *chains, f"--http-port={port}"))
        assert sorted(one.name for one in home.iterdir()) == ["keeper.toml", "keys"]
        settings = config.load(home)
        assert (settings.node.mode, settings.standalone) == ("shadow", True)
        assert "p2p" not in tomllib.loads((home / "keeper.toml").read_text())
        node = StandaloneNode(settings, keys.load_from_config(settings))
        assert not node.health().ready
        async with trio.open_nursery() as nursery:
            await nursery.start(node.run)
            await until(node, "idle")
            status = await get_json("127.0.0.1", port, "/status")
            assert status["phase"] == "alone"
            assert str(created["address"]).lower() == status["address"]
            assert set(status["chains"]) == {"31501", "31502"}
            ready = await get_json("127.0.0.1", port, "/readyz")
            assert (ready["ready"], ready["notes"]) == (False, [])
            await headed(node)
            node.overview.poll(trio.current_time())
            page = await get_json("127.0.0.1", port, "/overview")
            assert page["verdict"]["title"] == "Your keeper has no work."
            assert [row["standing"] for row in page["network"]["chains"]] == ["read", "read"]
            findings = await trio.to_thread.run_sync(examined, home)
            assert not [one for one in findings if one.grade is Grade.FAILURE]
            checks = {one.check for one in findings}
            assert {"network", "chain_31501_gas"} <= checks
            assert not checks & {"bond", "p2p_port", "bootstrap", "chain_31501_contracts"}
            await other.stop()
            monkeypatch.setattr("keeper.chain.passive_health.UNANSWERED_S", 0.1)
            monkeypatch.setattr("keeper.chain.passive_health.IDLE_S", 0.1)
            await until(node, "chain", "idle")
            assert "31502" in dict(node.health().reasons)["chain"]
            node.overview.poll(trio.current_time())
            assert node.overview.verdict(trio.current_time()).title == "A chain cannot be read."
            nursery.cancel_scope.cancel()


@pytest.mark.anvil
async def test_the_key_can_be_in_a_remote_signer(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEEPER_PASSWORD", "alone")
    home, secret = tmp_path / "home", mnemonic_key(3)
    service = Web3Signer(secret)
    async with chain_of(anvil_binary) as anvil:
        port = f"--http-port={free_port()}"
        chain = f"--rpc={anvil.chain}={anvil.url}"
        await trio.to_thread.run_sync(lambda: init(home, chain, port, "--mode=live"))
        section = f'[signer]\nurl = "{service.url}"\n'
        account = "0x" + keys.address_of(secret).hex()
        with (home / "keeper.toml").open("a") as file:
            file.write(f'{section}accounts = {{ urgent = "{account}" }}\n')
        settings = config.load(home)
        node = StandaloneNode(settings, keys.load_from_config(settings))
        async with trio.open_nursery() as nursery:
            await nursery.start(node.run)
            request = TransactionRequest(
                b"\1" * 32, anvil.chain, SenderRole.URGENT, b"\x77" * 20, b"", 2**40, Wei(10**17), 7
            )
            with fail_after(30):
                done = await node.executor.submit(request, wait_for_finality=False)
            assert done.succeeded
            assert await node.chains[anvil.chain].balances([b"\x77" * 20]) == (7,)
            findings = {one.check: one for one in await trio.to_thread.run_sync(examined, home)}
            assert findings["signer_urgent"].message.startswith(f"signs for {account}")
            assert account[2:] in findings[f"chain_{anvil.chain}_gas"].message.lower()
            service.load(b"\5" * 32)
            findings = {one.check: one for one in await trio.to_thread.run_sync(examined, home)}
            assert findings["signer_urgent"].grade is Grade.FAILURE
            assert "load that key" in findings["signer_urgent"].remedy
            nursery.cancel_scope.cancel()
    service.close()


def examined(home: Path) -> list[Finding]:
    with locked(home):  # as `keeper run` does
        return list(examine(home, offline=False))


def test_invalid_options_are_refused_before_anything_is_written(tmp_path: Path) -> None:
    home, good = tmp_path / "home", "--rpc=1=http://127.0.0.1:1"
    for more, expected in (
        ([good, "--mode=lively"], "lively"),
        ([good, "--http-port=70000"], "at most 65535"),
        (["--rpc=1=htp:/127.0.0.1"], "is not a URL"),
        (["--rpc=one=http://127.0.0.1"], "is not a known chain"),
        ([good, "--network=network.json"], "exclude each other"),
    ):
        with pytest.raises(ConfigError, match=expected):
            init(home, *more)
        assert not home.exists()
    runner = CliRunner()
    options = ["init", str(home), "--standalone", good]
    refused = runner.invoke(app, options, env={"KEEPER_PASSWORD": " "})
    assert isinstance(refused.exception, ConfigError)
    assert "password is empty" in str(refused.exception)
    assert not home.exists()


def test_a_tilde_is_the_users_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    init(Path("~/keeper"), "--rpc=8453=http://127.0.0.1:1,https://127.0.0.1:2/a,b")
    assert os.listdir(tmp_path) == ["keeper"]
    settings = config.load(tmp_path / "keeper")
    assert settings.endpoints == {8453: ("http://127.0.0.1:1", "https://127.0.0.1:2/a,b")}


def test_a_standalone_home_can_join_a_network(tmp_path: Path) -> None:
    home = tmp_path / "home"
    created = init(home, "--rpc=1=http://127.0.0.1:1")
    spec = NetworkSpec(
        bytes(32), 0, 1000, ChainId(1), (ChainSpec(ChainId(1), ()), ChainSpec(ChainId(10), ())),
        Parameters.devnet([1, 10]).encode(), rule_set=RULE_SET,
    )  # fmt: skip
    descriptor = tmp_path / "network.json"
    descriptor.write_text(json.dumps(spec.to_json()))
    (home / "keeper.toml").write_text((home / "keeper.toml").read_text() + "\n# my own words\n")
    join = ["network", "join", str(descriptor), "--home", str(home)]
    refused = CliRunner().invoke(app, join)
    assert "no endpoint for chain 10" in str(refused.exception)
    assert config.load(home).standalone
    done = CliRunner().invoke(app, [*join, "--rpc=10=http://127.0.0.1:2", "--p2p-port=4111"])
    assert done.exit_code == 0, done.exception
    settings = config.load(home)
    assert not settings.standalone
    assert settings.p2p.listen.endswith("/tcp/4111")
    assert set(settings.endpoints) == {1, 10}
    assert "# my own words" in (home / "keeper.toml").read_text()
    assert "0x" + keys.load(settings.keys, "alone").address.hex() == str(created["address"]).lower()
    again = CliRunner().invoke(app, join)
    assert "in a network already" in str(again.exception)
