"""`keeper vault` on a real chain: votes, migration of all funds, and refusals."""

import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.devnet.chains import Anvil
from keeper.devnet.deploy import Delays, account_id, deploy_chain, install_committee
from keeper.settings import home as home_folder
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions import cli_sender
from keeper.transactions.batch_sender import BatchCall, BatchSender
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.anvil import chain_of

pytestmark = pytest.mark.anvil
HUB = ChainId(31501)
NETWORK = keccak(b"vault cli")
USD = 10**6


async def deployed(anvil: Anvil) -> ChainSpec:
    return await deploy_chain(
        BatchSender(anvil.rpc, HUB, anvil.key(0)),
        NETWORK,
        Parameters.devnet([HUB]),
        hub=True,
        venue=False,
        markets=[],
        assets=[("USDC", 10**8)],
        receivers=[account_id(NETWORK, bytes(19) + bytes([at])) for at in range(4)],
    )


class Member:
    """A member of the committee at its shell."""

    def __init__(self, anvil: Anvil, home: Path, network: Path) -> None:
        self.home = home
        self.keys = home_folder.create(
            home,
            network,
            {HUB: (anvil.url,)},
            "secret",
            mode="off",
            p2p_port=4001,
            http_port=9640,
            work=TEST_KDF_COST,
        )

    async def says(self, *words: str, code: int = 0) -> str:
        """Run `keeper vault WORDS` in a thread, as it runs its own loop."""
        arguments = ["vault", *words, "--home", str(self.home)]
        env = {"KEEPER_PASSWORD": "secret", "COLUMNS": "200"}
        run = partial(CliRunner().invoke, app, arguments, env=env)
        result = await trio.to_thread.run_sync(run)
        assert result.exit_code == code, result.output or repr(result.exception)
        return result.stdout if code == 0 else str(result.exception)

    async def answers(self, *words: str) -> Any:
        """Return what a command says to machines."""
        return json.loads(await self.says(*words, "--json"))


async def test_a_vault_is_migrated_by_commands(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cli_sender, "POLL_S", 0.05)
    chain, key = ("--chain", str(HUB)), tmp_path / "key"
    async with chain_of(anvil_binary, HUB) as anvil:
        wallet = BatchSender(anvil.rpc, HUB, anvil.key(0))
        spec = await deployed(anvil)
        network = NetworkSpec(
            NETWORK, 0, 500, HUB, (spec,), Parameters.devnet([HUB]).encode(), generation=2
        )
        (tmp_path / "network.json").write_text(json.dumps(network.to_json()))
        made = [Member(anvil, tmp_path / f"home{at}", tmp_path / "network.json") for at in range(4)]
        members = sorted(made, key=lambda one: one.keys.address)
        addresses = [one.keys.address for one in members]
        await wallet.send(*(BatchCall(one, value=10**18, gas=21_000) for one in addresses))
        await install_committee(
            {HUB: wallet}, [spec], epoch=1, group_key=1, config=NETWORK, members=addresses
        )
        token = spec.tokens[0].address
        await wallet.send(
            BatchCall(token, encode_call("DevToken", "mint", wallet.address, 10 * USD)),
            BatchCall(token, encode_call("DevToken", "approve", spec.vault, 10 * USD)),
            BatchCall(spec.vault, encode_call("Vault", "deposit", 0, token, 4 * USD)),
            BatchCall(spec.vault, encode_call("Vault", "deposit", 1, token, 1)),
        )
        key.write_text(anvil.key(0).hex())
        first, second, third, _ = members
        paid = ("--key", str(key))
        said = await first.says("new", *chain, *paid)
        assert "hand-over 0x" in said
        vault = said.partition(":")[0]
        assert "announced: repeat" in await first.says("guard", vault, *chain, *paid)
        assert "too early" in await first.says("guard", vault, *chain, *paid, code=1)
        await anvil.rpc.call("evm_increaseTime", [3 * 86_400])
        await anvil.mine()
        assert "limits hold" in await first.says("guard", vault, *chain, *paid)

        assert "not a vault of this release" in await first.says(
            "hand-over", "0x" + token.hex(), *chain, code=1
        )
        assert "no vault on chain 5" in await first.says("show", "--chain", "5", code=1)
        assert "a quorum has not yet" in await first.says("hand-over", vault, *chain)
        assert "voted already" in await first.says("hand-over", vault, *chain, code=1)
        await second.says("hand-over", vault, *chain)
        assert "no balances are left to move" in await first.says("move", *chain, *paid)
        assert "a quorum has voted" in await third.says("hand-over", vault, *chain)
        await anvil.rpc.call("evm_increaseTime", [Delays().hand_over_s])
        await anvil.mine()
        before, after = await first.answers("show")
        assert (before["balances"], after["balances"]) == (2, 0)
        assert (before["successor"], after["vault"]) == (vault, vault)
        assert (await first.answers("move", *chain, *paid))["moved"] == 2
        before, after = await first.answers("show")
        assert (before["balances"], after["balances"]) == (0, 2)
        assert vault in await first.says("show")
