"""`keeper network bond` on a real chain: posting, increasing and withdrawing a bond."""

import json
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.common.loop import run_async
from keeper.cli.main import app
from keeper.cli.network.bond import check_funds, check_posted, fund_settlement
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call, leaves
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.network.deploy.contracts import deploy_chain, install_committee
from keeper.network.deploy.creation import UNBONDING_S
from keeper.settings import home as home_folder
from keeper.settings.keys import address_of
from keeper.settings.network import NetworkSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.sessions import session_sender
from keeper.transactions.signing.key_derivation import role_address
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.anvil import chain_of
from tests.support.chains.trader_chains import GROUP
from tests.support.commands import invoke_in_thread
from tests.support.contracts import NETWORK, make_seal, members

pytestmark = pytest.mark.anvil
HUB = ChainId(31501)
ETHER = 10**18


async def deployed(anvil: Anvil) -> NetworkSpec:
    """Return a network of one chain that holds the bonds."""
    parameters = Parameters.devnet([HUB])
    spec = await deploy_chain(
        BatchSender(anvil.rpc, HUB, anvil.key(0)),
        NETWORK,
        parameters,
        hub=True,
        venue=False,
        markets=[],
        assets=[("USDC", 10**8)],
        receivers=[account_id(NETWORK, bytes(19) + bytes([at])) for at in range(4)],
    )
    return NetworkSpec(NETWORK, 0, 500, HUB, (spec,), parameters.encode(), rule_set=RULE_SET)


class Operator:
    """An operator at its shell, whose keeper has ten ether."""

    def __init__(self, anvil: Anvil, folder: Path, spec: NetworkSpec) -> None:
        self.anvil, self.home, self.admin = anvil, folder / "home", folder / "admin.key"
        self.spec = spec
        (folder / "network.json").write_text(json.dumps(spec.to_json()))
        self.admin.write_text(anvil.key(3).hex())
        self.password = folder / "password"
        self.password.write_text("secret\n")
        self.made = home_folder.create(
            self.home,
            folder / "network.json",
            {HUB: (anvil.url,)},
            "secret",
            mode="off",
            p2p_port=4001,
            http_port=9640,
            bootstrap=(),
            password_file=self.password,
            work=TEST_KDF_COST,
        )

    async def invoke(self, *options: str, code: int = 0) -> Any:
        """Run `keeper network bond` in a thread, because it runs its own event loop."""
        arguments = ["network", "bond", *options, "--home", str(self.home), "--json"]
        result = await invoke_in_thread(*arguments)
        assert result.exit_code == code, result.output or repr(result.exception)
        return json.loads(result.stdout) if code == 0 else result

    async def register(self, amount: str, admin: int = 3, code: int = 0) -> Any:
        """Post the first bond, with one of the chain's accounts as its admin."""
        address = "0x" + address_of(self.anvil.key(admin)).hex()
        return await self.invoke("register", "--admin", address, "--amount", amount, code=code)

    async def refused(self, *arguments: str) -> str:
        """Return the message of a command that must fail with a `FlowkeeperError`."""
        result = await self.invoke(*arguments, code=1)
        return str(result.exception)


@pytest.fixture
async def operator(anvil_binary: Path, tmp_path: Path) -> AsyncIterator[Operator]:
    async with chain_of(anvil_binary, HUB) as anvil:
        operator = Operator(anvil, tmp_path, await deployed(anvil))
        await anvil.rpc.call(
            "anvil_setBalance", [f"0x{operator.made.address.hex()}", hex(10 * ETHER)]
        )
        yield operator


async def test_a_bond_is_posted_and_withdrawn(operator: Operator, capsys) -> None:
    anvil = operator.anvil
    assert (await operator.invoke("status"))["status"] == "none"
    assert "below the minimum of 1" in str((await operator.register("0.5", code=1)).exception)
    too_large = str((await operator.register("11", code=1)).exception)
    assert f"send more of the native token to 0x{operator.made.address.hex()}" in too_large
    await trio.to_thread.run_sync(run_async, check_funds, operator.home, "9", "0.9")
    with pytest.raises(ConfigError, match=f"needs 11 plus fees on chain {HUB}, .* holds 10;"):
        await trio.to_thread.run_sync(run_async, check_funds, operator.home, "9", "2")
    await trio.to_thread.run_sync(run_async, fund_settlement, operator.home, "1")
    await trio.to_thread.run_sync(run_async, check_funds, operator.home, "8.9", "1")
    for role, wei in ((SenderRole.SETTLEMENT, ETHER), (SenderRole.HOUSEKEEPING, 0)):
        account = "0x" + role_address(operator.made.operator, role).hex()
        assert await anvil.rpc.call("eth_getBalance", [account, "latest"]) == hex(wei)
    joined = await operator.register("2.5")
    assert (joined["status"], joined["bond_wei"]) == ("active", 5 * ETHER // 2)
    assert joined["competes"] is True
    assert joined["admin"].lower() == "0x" + address_of(anvil.key(3)).hex()
    check = partial(trio.to_thread.run_sync, run_async, check_posted, operator.home)
    with pytest.raises(ConfigError, match=f"its admin is {joined['admin']}"):
        await check("0x" + "11" * 20, "2.5")
    for amount in ("2.5", "4"):
        await check(joined["admin"], amount)
        assert ("--bond is ignored" in capsys.readouterr().err) == (amount == "4")
    posted = await operator.invoke("post", "--amount", "0.5")
    assert posted["bond_wei"] == 3 * ETHER
    key = ("--admin-key", str(operator.admin))
    assert "reverted" in await operator.refused("unjail", *key)
    left = await operator.invoke("leave", *key)
    assert (left["status"], left["competes"]) == ("leaving", False)
    payee = "0x" + keccak(b"payee")[:20].hex()
    assert "sent no transaction" in await operator.refused("withdraw", *key, "--to", payee)
    await anvil.rpc.call("anvil_setNonce", [payee, "0x1"])
    assert "is unbonding until 2" in await operator.refused("withdraw", *key, "--to", payee)
    assert "already unbonding" in await operator.refused("leave", *key)
    await anvil.rpc.call("evm_increaseTime", [UNBONDING_S])
    await anvil.mine()
    gone = await operator.invoke("withdraw", *key, "--to", payee)
    assert (gone["status"], gone["bond_wei"]) == ("none", 0)
    assert int(await anvil.rpc.call("eth_getBalance", [payee, "latest"]), 16) == 3 * ETHER
    for repeated in (("withdraw", "--to", payee), ("leave",), ("unjail",)):
        assert "already withdrawn" in await operator.refused(*repeated, *key)
    assert "reverted" in await operator.refused("claim", "--to", payee)


async def lock_as_outsider(anvil, hub, keeper, task, *, is_hidden):
    """Submit a sealed award of a keeper. A hidden one is sent by a contract, with no input."""
    bonds, awards = hub.contract("Bonds"), b"\x05" * 20
    award = task, bytes(32), awards, bytes(32), 1, 0, [keeper], 0, 1, 1, 2, 3, ETHER // 10, 1
    award += 1, 10**8  # the position and the price
    seal = make_seal(GROUP, 1, 1, leaves.AWARD_WITH_PRICE_LEAF.leaf(NETWORK, 1, 7, awards, *award))
    call = BatchCall(bonds, encode_call("Bonds", "lock", seal, (), 7, awards, award))
    if is_hidden:
        # CODECOPY the call from byte 39 of the code, and CALL Bonds with it.
        size = f"61{len(call.data):04x}"
        code = f"0x{size}60275f395f5f{size}5f5f73{bonds.hex()}5af15000"
        await anvil.rpc.call("anvil_setCode", ["0x" + awards.hex(), code + call.data.hex()])
        call = BatchCall(awards, gas=1_000_000)
    await BatchSender(anvil.rpc, HUB, anvil.key(5)).send(call)


@pytest.mark.parametrize("is_hidden", [False, True])
async def test_an_outsiders_locks_do_not_keep_a_bond(operator, is_hidden):
    anvil, spec = operator.anvil, operator.spec
    await install_committee(
        {HUB: BatchSender(anvil.rpc, HUB, anvil.key(0))},
        spec.chains,
        epoch=1,
        group_key=int.from_bytes(GROUP.public_key.format()[1:]),
        config=b"\x01" * 32,
        members=members(),
    )
    keeper = operator.made.address
    await operator.register("2")
    await lock_as_outsider(anvil, spec.chain(HUB), keeper, keccak(b"1"), is_hidden=False)
    await lock_as_outsider(anvil, spec.chain(HUB), keeper, keccak(b"2"), is_hidden=is_hidden)
    block = await anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
    key, payee = ("--admin-key", str(operator.admin)), "0x" + keccak(b"payee")[:20].hex()
    assert (await operator.invoke("leave", *key))["locked_wei"] == ETHER // 5
    withdraw = ["withdraw", *key, "--to", payee, "--unused-receiver"]
    assert "is unbonding until" in await operator.refused(*withdraw)
    await anvil.rpc.call("evm_increaseTime", [UNBONDING_S])
    await anvil.mine()
    if is_hidden:
        refusal = await operator.refused(*withdraw)
        assert "0.1 of the bond" in refusal
        assert block["transactions"][0] in refusal
        withdraw += ["--unlock", keccak(b"2").hex()]
    assert (await operator.invoke(*withdraw))["status"] == "none"
    assert int(await anvil.rpc.call("eth_getBalance", [payee, "latest"]), 16) == 2 * ETHER


async def test_a_pending_transaction_is_not_sent_twice(operator: Operator, monkeypatch) -> None:
    """A command that is repeated on a slow chain posts the bond once."""
    anvil = operator.anvil
    await operator.register("1", admin=4)
    await anvil.rpc.call("evm_setAutomine", [False])
    monkeypatch.setattr(session_sender, "WAIT_S", 0.5)
    for _ in range(2):
        output = await operator.refused("post", "--amount", "2")
        assert "not mined in" in output
        assert "nothing is sent twice" in output
    monkeypatch.undo()
    await anvil.rpc.call("evm_setAutomine", [True])
    await anvil.mine()
    assert (await operator.invoke("post", "--amount", "2"))["bond_wei"] == 3 * ETHER
    assert (await operator.invoke("post", "--amount", "2"))["bond_wei"] == 5 * ETHER, "another one"


async def test_only_the_admin_takes_a_bond_out(operator: Operator) -> None:
    anvil, spec = operator.anvil, operator.spec
    await operator.register("1", admin=4)
    outsider = ("--admin-key", str(operator.admin))
    assert "reverted" in await operator.refused("leave", *outsider)
    bonds = spec.chain(HUB).contract("Bonds")
    leave = encode_call("Bonds", "leave", operator.made.address)
    await BatchSender(anvil.rpc, HUB, anvil.key(4)).send(BatchCall(bonds, leave))
    assert (await operator.invoke("status"))["status"] == "leaving"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("withdraw --to 0x12 --admin-key {key}", "not an address"),
        (f"withdraw --to 0x{'00' * 20} --admin-key {{key}}", "zero address is not allowed"),
        (f"withdraw --to 0x{'11' * 20} --admin-key {{key}} --unlock 0x12", "not 32 bytes"),
        ("claim --to nobody", "not an address"),
        ("register --admin 0x1 --amount 1", "not an address"),
        (f"register --admin 0x{'11' * 20} --amount NaN", "not a valid amount"),
        ("post --amount Infinity", "not a valid amount"),
        ("post --amount -1", "not a valid amount"),
    ],
)
def test_a_wrong_argument_is_named_before_anything_is_sent(
    words: str, said: str, tmp_path: Path
) -> None:
    (tmp_path / "key").write_text("11" * 32)
    arguments = [template.format(key=tmp_path / "key") for template in words.split()]
    result = CliRunner().invoke(app, ["network", "bond", *arguments, "--home", str(tmp_path)])
    assert result.exit_code != 0
    assert said in str(result.exception) or said in result.output
