"""`keeper network vault` on a real chain: votes, migration of all funds, and refusals."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import artifact, encode_call
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.contracts import (
    Delays,
    deploy_chain,
    install_committee,
)
from keeper.network.deploy.creation import VaultRules, successor_creations
from keeper.settings import home as home_folder
from keeper.settings.network import ChainSpec, NetworkSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import PendingTransactions
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.anvil import chain_of
from tests.support.commands import invoke_in_thread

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
        venue=True,
        markets=[],
        assets=[("USDC", 10**8)],
        receivers=[account_id(NETWORK, bytes(19) + bytes([at])) for at in range(4)],
    )


async def faulty_vaults(anvil: Anvil, spec: ChainSpec) -> list[bytes]:
    """Deploy vaults that each differ in one way from the genuine one. The first has no breaker."""
    wallet, token = BatchSender(anvil.rpc, HUB, anvil.key(0)), spec.tokens[0].address
    limit, delays = await view(anvil.rpc, "Vault", spec.vault, "big", token), Delays()
    times = (delays.queue, delays.exit, delays.hand_over_s)
    good = VaultRules(*times, {token: limit}, spec.contract("Breaker"))
    other_venue = replace(spec, contracts=tuple((dict(spec.contracts) | {"Perps": token}).items()))
    cases = [
        (spec, replace(good, breaker=bytes(20))),
        (spec, replace(good, hourly_limits={token: limit + 1})),
        (spec, replace(good, queue_delay=1)),
        (other_venue, good),
        (spec, good),
    ]
    *made, genuine = (
        successor_creations(chain, spec.vault, rules).by_name["Vault"] for chain, rules in cases
    )
    # Other creation code, such as one that plants a balance, can give the released runtime code.
    at = len(artifact("Vault").bytecode) - 30
    code = genuine.code[:at] + bytes([genuine.code[at] ^ 1]) + genuine.code[at + 1 :]
    made.append(replace(genuine, code=code))
    await wallet.send(*(BatchCall(vault.factory, vault.call_data) for vault in made))
    return [vault.address for vault in made]


class Member:
    """A member of the committee who runs commands with its own home."""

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

    async def run(self, *options: str, code: int = 0) -> str:
        """Run `keeper network vault WORDS` in a thread, as it runs its own loop."""
        arguments = ["network", "vault", *options, "--home", str(self.home)]
        env = {"KEEPER_PASSWORD": "secret", "COLUMNS": "200"}
        result = await invoke_in_thread(*arguments, env=env)
        assert result.exit_code == code, result.output or repr(result.exception)
        has_printed = code == 0 or isinstance(result.exception, SystemExit)
        return result.stdout if has_printed else str(result.exception)

    async def run_json(self, *arguments: str) -> Any:
        """Return the JSON output of a command."""
        return json.loads(await self.run(*arguments, "--json"))


async def check_that_a_discarded_vote_is_cast_again(anvil, members, vault, *chain):
    *others, late = members
    saved = await anvil.rpc.call("evm_snapshot", [])
    with patch.object(PendingTransactions, "drop"):  # as if the command had been interrupted
        await late.run("hand-over", vault, *chain)
    for member in others[:2]:
        await member.run("hand-over", vault, *chain)
    await anvil.rpc.call("anvil_setBlockTimestampInterval", [0])  # the election does not end
    for member in others:
        await member.run("hand-over", "none", *chain)
    await late.run("hand-over", vault, *chain)
    assert "voted already" in await late.run("hand-over", vault, *chain, code=1)
    await anvil.rpc.call("anvil_removeBlockTimestampInterval", [])
    await anvil.rpc.call("evm_revert", [saved])


async def check_that_failing_tokens_are_skipped(
    anvil: Anvil, spec: ChainSpec, member: Member, *options: str
) -> None:
    """Deposit a token that then reverts, one that burns all gas and a sound one, and move them."""
    wallet = BatchSender(anvil.rpc, HUB, anvil.key(1))
    sound = await anvil.rpc.call("eth_getCode", ["0x" + spec.tokens[0].address.hex(), "latest"])
    tokens = {"0x" + "a1" * 20: "0x5f5ffd", "0x" + "a2" * 20: "0xfe", "0x" + "a3" * 20: sound}
    for address, code in tokens.items():
        token = bytes.fromhex(address[2:])
        await anvil.rpc.call("anvil_setCode", [address, sound])
        await wallet.send(
            BatchCall(token, encode_call("DevToken", "mint", wallet.address, 1)),
            BatchCall(token, encode_call("DevToken", "approve", spec.vault, 1)),
            BatchCall(spec.vault, encode_call("Vault", "deposit", 0, token, 1)),
        )
        await anvil.rpc.call("anvil_setCode", [address, code])
    await anvil.rpc.call("evm_increaseTime", [Delays().hand_over_s])
    await anvil.mine()
    result = json.loads(await member.run("move", *options, "--json", code=1))
    assert result["moved"] == 3
    assert [row["token"] for row in result["skipped"]] == list(tokens)[:2]
    assert "a1" * 20 in await member.run("move", *options, code=1)


async def test_a_vault_is_migrated_by_commands(anvil_binary: Path, tmp_path: Path) -> None:
    chain, key = ("--chain", str(HUB)), tmp_path / "key"
    async with chain_of(anvil_binary, HUB) as anvil:
        wallet = BatchSender(anvil.rpc, HUB, anvil.key(0))
        spec = await deployed(anvil)
        network = NetworkSpec(
            NETWORK,
            0,
            500,
            HUB,
            (spec,),
            Parameters.devnet([HUB]).encode(),
            generation=2,
            rule_set=RULE_SET,
        )
        (tmp_path / "network.json").write_text(json.dumps(network.to_json()))
        unsorted = [
            Member(anvil, tmp_path / f"home{at}", tmp_path / "network.json") for at in range(4)
        ]
        members = sorted(unsorted, key=lambda member: member.keys.address)
        addresses = [member.keys.address for member in members]
        await wallet.send(*(BatchCall(to, value=10**18, gas=21_000) for to in addresses))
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
        output = await first.run("new", *chain, *paid)
        assert "hand-over 0x" in output
        vault = output.partition(":")[0]
        assert "not a vault of" in await first.run("guard", "0x" + token.hex(), *chain, code=1)
        for member in (first, second, third):
            assert "voted; once a quorum" in await member.run("guard", vault, *chain)
        assert "neither limit" in await first.run("hand-over", vault, *chain, code=1)
        assert "too early" in await first.run("guard", vault, *chain, code=1)
        await anvil.rpc.call("evm_increaseTime", [3 * 86_400])
        await anvil.mine()
        assert "limits now apply" in await first.run("guard", vault, *chain)

        assert "not a vault of this release" in await first.run(
            "hand-over", "0x" + token.hex(), *chain, code=1
        )
        faulty = await faulty_vaults(anvil, spec)
        for address in faulty:
            assert vault in await first.run("hand-over", "0x" + address.hex(), *chain, code=1)
        # A member of a network whose vault has no breaker must not vote for any successor.
        without_breaker = replace(network, chains=(spec.with_vault(faulty[0]),))
        (tmp_path / "other.json").write_text(json.dumps(without_breaker.to_json()))
        other = Member(anvil, tmp_path / "other", tmp_path / "other.json")
        assert "has no breaker" in await other.run("hand-over", vault, *chain, code=1)
        assert "no vault on chain 5" in await first.run("show", "--chain", "5", code=1)
        await check_that_a_discarded_vote_is_cast_again(anvil, members, vault, *chain)
        assert "waiting for a quorum" in await first.run("hand-over", vault, *chain)
        assert "voted already" in await first.run("hand-over", vault, *chain, code=1)
        await second.run("hand-over", vault, *chain)
        assert "no balances are left to move" in await first.run("move", *chain, *paid)
        assert "a quorum has voted" in await third.run("hand-over", vault, *chain)
        saved = await anvil.rpc.call("evm_snapshot", [])
        await check_that_failing_tokens_are_skipped(anvil, spec, first, *chain, *paid)
        await anvil.rpc.call("evm_revert", [saved])
        await anvil.rpc.call("evm_increaseTime", [Delays().hand_over_s])
        await anvil.mine()
        before, after = await first.run_json("show")
        assert (before["balances"], after["balances"]) == (2, 0)
        assert (before["successor"], after["vault"]) == (vault, vault)
        unlisted = replace(network, chains=(replace(spec, tokens=spec.tokens[1:]),))
        (tmp_path / "unlisted.json").write_text(json.dumps(unlisted.to_json()))
        other = Member(anvil, tmp_path / "unlisted", tmp_path / "unlisted.json")
        saved = await anvil.rpc.call("evm_snapshot", [])
        assert (await other.run_json("move", *chain, *paid))["moved"] == 2
        await anvil.rpc.call("evm_revert", [saved])
        assert (await first.run_json("move", *chain, *paid))["moved"] == 2
        before, after = await first.run_json("show")
        assert (before["balances"], after["balances"]) == (0, 2)
        assert vault in await first.run("show")
