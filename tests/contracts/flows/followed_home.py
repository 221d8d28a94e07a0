"""A home whose archive holds the views of real contracts, for the commands of flows and intents."""

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from typer.testing import CliRunner, Result

from keeper.cli.audit.snapshot import bring as cli_bring
from keeper.cli.main import app
from keeper.cli.trade.flow import reduce as cli_reduce
from keeper.common.errors import ConfigError
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts import topic
from keeper.contracts.port import Call
from keeper.contracts.records.escrow import Flow
from keeper.flows import certified_state, planning
from keeper.flows.terms import read_flow
from keeper.settings.keys import address_of
from keeper.snapshot.archive import Archive
from keeper.trader.connection.errors import refusal
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import Connection, MinedTransaction
from keeper.transactions.calls import BatchCall
from tests.support.contracts import ContractEnv, Reverted
from tests.support.flows.net import FIRST, LAG, Net, rolled_back, small_env

KEYS = [ContractEnv.key(payer) for payer in ("alice", "bob")]


@pytest.fixture(scope="module")
def deployed() -> list[ContractEnv]:
    return [small_env(FIRST + at) for at in range(2)]


def hexed(raw: bytes) -> str:
    return "0x" + raw.hex()


def rows(net: Net) -> list[dict[str, Any]]:
    first, second = net.envs
    alice, bob = hexed(first.actor("alice")), hexed(first.actor("bob"))
    return [
        {"chain": FIRST, "payer": alice, "token": "USDC", "amount": 100, "receiver": bob},
        {
            "chain": FIRST + 1,
            "payer": bob,
            "token": hexed(second.at["DevToken"]),
            "amount": 70,
            "receiver": alice,
        },
    ]


class Home:
    """The home of a node that followed a net. It records the transactions that commands send."""

    def __init__(self, folder: Path, net: Net) -> None:
        self.folder = self.home = folder
        self.net, self.bridges = net, {}
        self.endpoints, self.http = {}, SimpleNamespace(host="127.0.0.1", port=1)
        self.store_file, self.network_file = folder / "keeper.db", folder / "network.json"
        self.sent: list[tuple[int, bytes, list[BatchCall]]] = []
        self.network_file.write_text(json.dumps(net.spec.to_json()))
        self.archive = Archive(Store(self.store_file))
        (folder / "legs.json").write_text(json.dumps(rows(net)))
        for payer in ("alice", "bob"):
            (folder / f"{payer}.key").write_text(ContractEnv.key(payer).hex())

    @property
    def flow(self) -> Flow:
        return read_flow(self.net.spec, json.loads((self.folder / "flow.json").read_text()), "flow")

    def draft(self, deposit: int = 0) -> str:
        """Write flow.json from legs.json, with a deposit in every leg; return its path."""
        legs, out = self.folder / "legs.json", str(self.folder / "flow.json")
        legs.write_text(json.dumps([row | {"deposit": deposit} for row in rows(self.net)]))
        drafted = self.run("trade", "flow", "draft", str(legs), "--out", out)
        assert drafted["flow"] == hexed(self.flow.id)
        return out

    def play(self, payer: str, count: int = 1) -> None:
        """Execute the first recorded batches as an actor. `run` sends each of them twice."""
        for chain, secret, sends in self.sent[:count]:
            assert secret == ContractEnv.key(payer)
            for call in sends:
                assert call.to is not None
                self.net.do(Call(ChainId(chain), call.to, call.data), payer)
        self.sent.clear()

    def view(self) -> None:
        self.net.mine(LAG + 1)
        self.net.view()
        self.archive.add(self.net.snapshot.header.hash(), self.net.snapshot, 0)

    def invoke(self, *arguments: str) -> Result:
        return CliRunner().invoke(app, [*arguments, "--home", str(self.folder)])

    def run(self, *arguments: str) -> Any:
        result = self.invoke(*arguments, "--json")
        assert result.exit_code == 0, result.output or repr(result.exception)
        assert self.invoke(*arguments).exit_code == 0
        return json.loads(result.stdout)

    def refusal(self, *arguments: str) -> str:
        error = self.invoke(*arguments).exception
        assert isinstance(error, ConfigError), arguments
        return str(error)


@pytest.fixture
def home(
    deployed: list[ContractEnv], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Home]:
    with rolled_back(deployed):
        test_home = Home(tmp_path, Net(deployed))

        async def tables(*_: object) -> dict[int, object]:
            blocks = zip(test_home.net.spec.chains, test_home.net.blocks, strict=True)
            return {chain.id: history[-1 - LAG].table for chain, history in blocks}

        def send(_: object, chain: int, secret: bytes, sends: list[BatchCall]) -> list[str]:
            test_home.sent.append((chain, secret, sends))
            return ["0x01"] * len(sends)

        def ask(_: object, chain: int, to: bytes, name: str, function: str, *args: object) -> Any:
            assert to == test_home.net.envs[chain - FIRST].at[name]
            return test_home.net.envs[chain - FIRST].call(name, function, *args).values

        def client_call(client, chain, to, data, _block="latest"):
            env = test_home.net.envs[chain - FIRST]
            with env.anchor():
                try:
                    return env.send(to, data, client.owner)[0]
                except Reverted as error:
                    raise refusal(str(error), chain) from None

        def transact(client, chain, calls, _):
            payer = next(key for key in KEYS if address_of(key) == client.owner)
            logs = (SimpleNamespace(topics=(topic("Perps", "Ordered"),), data=bytes(32)),)
            return [MinedTransaction(name, 0, logs) for name in send(None, chain, payer, calls)]

        def balance(_, chain, token, owner):
            return test_home.net.envs[chain - FIRST].call("DevToken", "balanceOf", owner).value

        async def as_used_key(method, _params):
            return {"eth_getCode": "0x", "eth_getTransactionCount": "0x1"}[method]

        node = SimpleNamespace(endpoints=SimpleNamespace(call=as_used_key))
        nodes = {chain.id: node for chain in test_home.net.spec.chains}
        monkeypatch.setattr(Connection, "run_on_all", lambda _, work: trio.run(work, nodes))
        monkeypatch.setattr(Connection, "gas_balance", lambda *_: 1)
        monkeypatch.setattr(Connection, "call", client_call)
        monkeypatch.setattr(Connection, "_transact", transact)
        monkeypatch.setattr(Connection, "receipt", lambda *_: MinedTransaction("0x01", 0, ()))
        monkeypatch.setattr(Connection, "head", lambda *_: Head(0, test_home.net.envs[0].now))
        monkeypatch.setattr(certified_state, "_rebuild_tables", tables)
        monkeypatch.setattr("keeper.settings.config.load", lambda _: test_home)
        monkeypatch.setattr(cli_bring, "send", AsyncMock(side_effect=send))
        monkeypatch.setattr(planning, "token_balance", AsyncMock(side_effect=balance))
        for module in (planning, cli_reduce):
            monkeypatch.setattr(module, "call_view", AsyncMock(side_effect=ask))
        monkeypatch.setattr(
            planning, "recent_deliveries", AsyncMock(return_value={})
        )  # test_flow_offer_statistics.py reads logs
        yield test_home


def prepare(home: Home) -> None:
    flow = home.flow
    for index, payer in enumerate(("alice", "bob")):
        home.net.send(index, "Escrow", "prepare", *flow.entry(index), sender=payer)


def stages(home: Home) -> list[int]:
    flow = home.flow
    return [
        int(env.call("Escrow", "stage", flow.id, leg.hash).value)
        for env, leg in zip(home.net.envs, flow.legs, strict=True)
    ]
