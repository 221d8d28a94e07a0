"""`keeper doctor` against a real chain with real contracts."""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.cli.doctor import examine
from keeper.common.units import ChainId, symbol
from keeper.contracts import encode_call
from keeper.devnet.batch_sender import BatchSender
from keeper.network.deploy.contracts import NewMarket, deploy_chain
from keeper.node.doctor.finding import Finding, Grade
from keeper.settings import config, home, keys
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.anvil import anvil_binary, chain_of
from tests.support.peers.ports import free_ports

__all__ = ["anvil_binary"]
pytestmark = pytest.mark.anvil
A = ChainId(31_579)


def worst(findings: list[Finding]) -> dict[str, Grade]:
    grades: dict[str, Grade] = {}
    for finding in findings:
        rank = list(Grade).index
        known = grades.get(finding.check, Grade.OK)
        grades[finding.check] = max(known, finding.grade, key=rank)
        assert finding.grade is Grade.OK or finding.remedy
    return grades


async def test_the_doctor_follows_a_keepers_state(anvil_binary: Path, tmp_path: Path) -> None:
    network, parameters = os.urandom(32), Parameters.devnet([A])
    async with chain_of(anvil_binary, A) as anvil:
        wallet = BatchSender(anvil.rpc, A, anvil.key(0))
        chain = await deploy_chain(
            wallet,
            network,
            parameters,
            hub=True,
            venue=True,
            markets=[NewMarket(symbol("ETH-USD"), 3_000 * 10**8)],
            assets=[("USDC", 10**8)],
        )
        spec = NetworkSpec(network, 0, 500, A, (chain,), parameters.encode(), rule_set=RULE_SET)
        file, password = tmp_path / "network.json", tmp_path / "password"
        file.write_text(json.dumps(spec.to_json()))
        password.touch(0o600)
        password.write_text("secret\n")
        p2p_port, http_port = free_ports(2)
        own_keys = home.create(
            tmp_path / "home",
            file,
            {A: (anvil.url,)},
            "secret",
            mode="live",
            p2p_port=p2p_port,
            http_port=http_port,
            password_file=password,
            work=TEST_KDF_COST,
        )

        messages: dict[str, list[str]] = {}

        async def look() -> dict[str, Grade]:
            run: Callable[[], list[Finding]] = lambda: list(  # noqa: E731  a thread runs it
                examine(tmp_path / "home", offline=False)
            )
            findings = await trio.to_thread.run_sync(run)
            messages.clear()
            for finding in findings:
                messages.setdefault(finding.check, []).append(finding.message)
            return worst(findings)

        poor = await look()
        expected: dict[str, Any] = dict.fromkeys(
            (f"chain_{A}", f"chain_{A}_contracts", f"chain_{A}_breaker", "keys", "network"),
            Grade.OK,
        )
        assert expected.items() <= poor.items()
        assert poor["bond"] is Grade.WARNING
        assert poor[f"chain_{A}_gas"] is Grade.FAILURE  # live, and nothing to pay with
        coins = [
            BatchCall(role_address(own_keys.operator, role), value=10**18) for role in SenderRole
        ]
        await wallet.send(*coins)
        opened = keys.load(config.load(tmp_path / "home").keys, "secret")
        own = BatchSender(anvil.rpc, A, opened.operator)
        bonds, breaker = chain.contract("Bonds"), chain.contract("Breaker")
        join = encode_call("Bonds", "join", wallet.address, opened.peer_id)
        await wallet.send(BatchCall(own.address, value=200 * 10**18))
        await own.send(BatchCall(bonds, join, 100 * 10**18, gas=500_000))
        rich = await look()
        assert (rich["bond"], rich[f"chain_{A}_gas"]) == (Grade.OK, Grade.OK)
        assert Grade.FAILURE not in rich.values()
        assert messages["seats"] == ["no committee is registered yet"]
        accounts = {text.split()[0] for text in messages[f"chain_{A}_gas"]}
        assert accounts == {"operator", "settlement", "housekeeping"}
        await wallet.send(BatchCall(bonds, encode_call("Bonds", "leave", opened.address)))
        await wallet.send(BatchCall(breaker, encode_call("Breaker", "pause", bytes(32))))
        assert (await look())[f"chain_{A}_breaker"] is Grade.WARNING
        assert "is unbonding until 2" in messages["bond"][0]
    assert (await look())[f"chain_{A}"] is Grade.FAILURE  # the chain is gone
