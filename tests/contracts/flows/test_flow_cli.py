"""`keeper trade flow` and `intent` on a home whose archive holds the views of real contracts."""

import json
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from typer.testing import CliRunner, Result

from keeper.cli.audit.snapshot import bring as cli_bring
from keeper.cli.common.state import home_state
from keeper.cli.main import app
from keeper.cli.trade.flow import plan as cli_plan
from keeper.cli.trade.flow import reduce as cli_reduce
from keeper.common.abi import word
from keeper.common.errors import ConfigError, KeyFileError
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, symbol
from keeper.contracts import topic
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.contracts.port import Call
from keeper.contracts.records.escrow import Flow
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import Lender, PoolShares, pool_requests
from keeper.flows import certified_state, planning
from keeper.flows.order_file import read_order
from keeper.flows.terms import read_flow
from keeper.settings.keys import address_of
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import AgreedPrice
from keeper.trader.connection.errors import refusal
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import Connection, MinedTransaction
from keeper.transactions.calls import BatchCall
from keeper.venues.chain_names import chain_id
from tests.support.contracts import (
    E8,
    ETH_USD,
    USD,
    ContractEnv,
    Reverted,
    account_id,
    give_credit,
    republish_prices,
    set_price,
)
from tests.support.flows.net import FIRST, LAG, START_BALANCE, Net, rolled_back, small_env

KEYS = [ContractEnv.key(payer) for payer in ("alice", "bob")]
ORDER = {
    "origin": FIRST,
    "destination": FIRST + 1,
    "input_token": "USDC",
    "input_amount": 100,
    "output_token": "USDC",
    "output_amount": 90,
    "recipient": "0x" + "11" * 20,
}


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


def test_open_locks_the_legs_of_one_payer(home: Home) -> None:
    flow, key = home.draft(), str(home.folder / "alice.key")
    assert home.run("trade", "flow", "open", flow)["flow"] == hexed(home.flow.id)
    assert home.sent == []
    home.run("trade", "flow", "open", flow, "--key", key)
    home.play("alice")
    assert stages(home) == [2, 0]
    home.run("trade", "flow", "open", flow, "--key", key)
    assert home.sent == []  # nothing is left to do


def test_deposits_come_first_and_a_lock_waits_for_all_of_them(home: Home) -> None:
    flow = home.draft(deposit=5)
    keys = {payer: str(home.folder / f"{payer}.key") for payer in ("alice", "bob")}
    home.run("trade", "flow", "open", flow, "--key", keys["alice"])
    home.play("alice")
    assert stages(home) == [1, 0]
    early = home.refusal("trade", "flow", "lock", flow, "--key", keys["alice"])
    assert "the deposit of leg 1 is not placed" in early
    home.run("trade", "flow", "open", flow, "--key", keys["bob"])
    home.play("bob")
    home.run("trade", "flow", "lock", flow, "--key", keys["alice"])
    home.play("alice")
    assert stages(home) == [2, 1]
    home.net.day()  # bob does not lock
    home.view()
    for decision in home.net.outstanding():
        home.net.bring(decision)
    home.view()
    (shown,) = home.run("trade", "flow", "status")
    assert (shown["outcome"], shown["late"]) == ("abort", [1])
    assert [leg["state"] for leg in shown["legs"]] == ["locked", "deposit lost"]
    home.run("trade", "flow", "pay", shown["flow"], "--key", keys["alice"])
    assert [chain for chain, _, _ in home.sent[:2]] == [FIRST, FIRST + 1]
    home.play("alice", 2)
    assert [home.net.held(1, payer) for payer in ("alice", "bob")] == [
        START_BALANCE + 5,
        START_BALANCE - 5,
    ]
    assert home.net.conserved()


def test_open_rejects_a_key_that_is_no_payer_and_bad_files(home: Home) -> None:
    flow, out = home.draft(), str(home.folder / "out.json")
    outsider = home.folder / "outsider.key"
    outsider.write_text("11" * 32)
    bad = home.folder / "bad.json"
    drafted = json.loads(Path(flow).read_text())
    first = rows(home.net)[0]
    opening, draft = ("flow", "open", str(bad)), ("flow", "draft", str(bad), "--out", out)
    bad_terms = (
        {"number": -1},
        {"epoch": 1 << 32},
        {"lock_by": "soon"},
        {"arm_by": drafted["lock_by"] - 60},
    )
    bad_fields = (
        {"amount": 1.5},
        {"deposit": -1},
        {"chain": 5},
        {"token": "EUR"},
        {"receiver": "11" * 32},
        {"into": "Bank"},
        {"market": "x" * 33},
        {"market": "ETH-USD", "account": -1},
    )
    for arguments, text in (
        (("flow", "open", flow, "--key", str(outsider)), ""),
        (("flow", "open", flow, "--key", str(bad)), ""),
        (opening, "{"),
        (opening, "[]"),
        *((opening, json.dumps(drafted | change)) for change in bad_terms),
        (draft, "[]"),
        *((draft, json.dumps([first | change])) for change in bad_fields),
        (draft, json.dumps([first] * 17)),
        ((*draft, "--within", "300"), json.dumps([first | {"deposit": 1}])),
        (("flow", "trace", "ff"), ""),
        (("intent", "status", "ff"), ""),
    ):
        bad.write_text(text)
        home.view()
        error = home.invoke("trade", *arguments).exception
        assert isinstance(error, ConfigError | KeyFileError), (arguments, text)
    assert home.sent == []
    assert not Path(out).exists()


def test_status_trace_and_pay_follow_a_flow(home: Home) -> None:
    home.draft()
    prepare(home)
    home.net.mine()
    home.view()
    (flow,) = home.run("trade", "flow", "status")
    assert flow["outcome"] == "commit"
    assert [leg["state"] for leg in flow["legs"]] == ["locked", "locked"]
    assert [leg["settled"] for leg in flow["legs"]] == ["waiting", "waiting"]
    for decision in home.net.outstanding():
        home.net.bring(decision)
    home.view()
    traced = home.run("trade", "flow", "trace", flow["flow"][:12])
    assert [row["outcome"] for row in traced["decisions"]] == ["commit", "commit"]
    assert {leg["settled"] for leg in traced["legs"]} == {"commit"}
    home.run("trade", "flow", "pay", flow["flow"], "--key", str(home.folder / "alice.key"))
    assert {chain for chain, _, _ in home.sent} == {FIRST, FIRST + 1}
    home.play("alice", 2)
    home.view()
    (flow,) = home.run("trade", "flow", "status", flow["flow"])
    assert [leg["state"] for leg in flow["legs"]] == ["paid", "paid"]


def test_a_plan_uses_the_best_available_lane(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    home.view()
    near, far = (home.net.envs[0].actor(payer) for payer in ("bob", "carol"))
    ends = {"origin": FIRST, "destination": FIRST + 1, "asset": "USDC"}
    rates = (
        {"fee_ppm": 1_000, "p50_ms": 1, "p95_ms": 2},
        {"fee_ppm": 9_000, "p50_ms": 1, "p95_ms": 2},
    )
    rows = [
        {"maker": hexed(maker), **ends, **rate}
        for maker, rate in zip((near, far), rates, strict=True)
    ]
    offers, out = home.folder / "offers.json", home.folder / "planned.json"
    offers.write_text(json.dumps(rows))
    arguments = ["trade", "flow", "plan", str(offers)]
    arguments += ["--from", f"{FIRST}:USDC", "--to", f"{FIRST + 1}:USDC"]
    arguments += ["--payer", hexed(home.net.envs[0].actor("alice")), "--out", str(out)]
    arguments += ["--account", "11" * 32]
    level = 0

    async def state(folder: Path) -> Any:
        """Return the certified state, with agreed prices and a vault on every chain."""
        certified = await home_state(folder)
        prices = {symbol("USDC"): AgreedPrice(symbol("USDC"), 10**8, False)}
        contracts = [
            tuple(sorted((*chain.contracts, ("Vault", b"\x0b" * 20), ("Breaker", b"\x0c" * 20))))
            for chain in certified.spec.chains
        ]
        chains = tuple(
            replace(chain, contracts=chain_contracts)
            for chain, chain_contracts in zip(certified.spec.chains, contracts, strict=True)
        )
        return replace(
            certified,
            spec=replace(certified.spec, chains=chains),
            agreed=replace(certified.agreed, prices=prices),
        )

    def ask(_: object, chain: int, to: bytes, name: str, function: str, *args: object) -> Any:
        if name == "Breaker":
            return (level if args[0] == near.ljust(32, b"\0") else 0,)
        return home.net.envs[chain - FIRST].call(name, function, *args).values

    for more, text in (
        ([], "no health"),
        (["--amount", "100"], "no agreed price"),
        (["--amount", "100", "--account", "11"], "is not 32 bytes"),
        (["--amount", "100", "--payer", "11"], "not an address"),
    ):
        assert text in home.refusal(*arguments, *more), more
    monkeypatch.setattr(cli_plan, "home_state", state)
    monkeypatch.setattr(planning, "call_view", AsyncMock(side_effect=ask))
    home.run(*arguments, "--amount", "500")
    first, last = json.loads(out.read_text())
    assert (first["receiver"], last["payer"]) == (hexed(near),) * 2
    assert (first["amount"], last["amount"], last["receiver"]) == (501, 500, "0x" + "11" * 32)
    level = 2  # a breaker stops the cheaper maker
    assert home.run(*arguments, "--amount", "500")["left_out"][0][1] == "cursed"
    assert json.loads(out.read_text())[0]["receiver"] == hexed(far)
    assert "no route delivers 1001" in str(home.invoke(*arguments, "--amount", "1001").exception)


@pytest.mark.slow
def test_an_owner_orders_a_trade_and_may_fill_it(home: Home) -> None:
    net, key = home.net, str(home.folder / "alice.key")
    place = ["--chain", str(FIRST), "--key", key]
    account = account_id(net.envs[0].actor("alice"))

    def does(*arguments: str) -> int:
        home.run("trade", "account", *arguments, *place)
        home.play("alice")
        return int(net.envs[0].call("Perps", "position", account, ETH_USD).value[0])

    give_credit(net.envs[0], "alice", 100_000 * USD)
    home.view()
    assert does("order", "ETH-USD", "1.5", "--short", "--worst", "1900") == 0
    shown = home.run("trade", "account", "show", "0x" + account.hex())
    assert shown["orders"] == []  # not final yet
    assert {pool["yield_ppm"] for pool in home.run("trade", "pool", "show")} == {0}
    home.view()
    shown = home.run("trade", "account", "show", "0x" + account.hex())
    assert shown["orders"] == [{"chain": FIRST, "waiting": 1}]
    republish_prices(net.envs[0])
    assert does("fill") == -150_000_000
    assert does("order", "ETH-USD", "0.5", "--close") == -150_000_000
    republish_prices(net.envs[0])
    assert does("fill") == -E8
    order = "trade", "account", "order"
    for line in ("1.5.1", "0", "1 --short --close", "1e-9", "1 --worst x"):
        assert home.refusal(*order, "ETH-USD", *line.split(), *place)
    result = home.invoke(*order, "ETH–USD", "1", *place)
    assert "there is no market 'ETH–USD' on chain" in str(result.exception)


def test_a_liquidity_provider_lends_leaves_and_sees_its_shares(home: Home) -> None:
    net, place = home.net, ["--chain", str(FIRST), "--key", str(home.folder / "alice.key")]
    for arguments in (("lend", "1_250.5"), ("leave", "12.5%"), ("leave", " All ")):
        home.run("trade", "pool", *arguments, *place)
        home.play("alice")
    home.view()
    requests = sorted(
        pool_requests(net.spec.chains[0], net.tables[0]), key=lambda request: request.place
    )
    assert [(request.lend, request.part) for request in requests] == [
        (1_250_500_000, 0),
        (0, 125_000),
        (0, 10**6),
    ]
    assert {request.account for request in requests} == {account_id(net.envs[0].actor("alice"))}
    shown = home.run("trade", "pool", "show", hexed(net.envs[0].actor("alice")))
    assert [(row["chain"], row["lenders"], row["yours_uusd"]) for row in shown] == [
        (FIRST, 0, 0),
        (FIRST + 1, 0, 0),
    ]
    lent = PoolShares(own=300, lenders={account_id(net.envs[0].actor("alice")): Lender(100, 40)})
    rules = dict(net.snapshot.state.rules) | {
        "transfer": LossLedger(pool_shares={ChainId(FIRST): lent}).encode()
    }
    net.snapshot = replace(net.snapshot, state=replace(net.snapshot.state, rules=rules))
    home.archive.add(net.snapshot.header.hash(), net.snapshot, 0)
    account = home.run("trade", "account", "show", hexed(net.envs[0].actor("alice")))
    assert account["lent"] == [{"chain": FIRST, "part_ppm": 250_000, "leaving_ppm": 100_000}]
    place[1] = "7"
    for line in ("lend 0", "lend ten", "leave half", "leave 101%", "lend 1"):
        assert home.refusal("trade", "pool", *line.split(), *place)


def test_positions_at_two_venues_are_reduced_by_one_flow(home: Home) -> None:
    net, sizes = home.net, (10 * E8, -4 * E8)
    net.fund_pools()
    home.network_file.write_text(json.dumps(net.spec.to_json()))
    alice, key = net.envs[0].actor("alice"), str(home.folder / "alice.key")
    legs, out = home.folder / "reduce.json", str(home.folder / "flow.json")
    arguments = ["trade", "flow", "reduce", "--owner", hexed(alice), "--out", str(legs)]
    refused = partial(home.refusal, *arguments)
    home.view()
    assert "has 0 positions" in refused()
    for at, size in enumerate(sizes):
        give_credit(net.envs[at], "alice", 100_000 * USD)
        net.trade(at, "alice", size)
    home.view()
    assert "does not raise the health" in refused()  # it has no collateral: the fees are a debt
    net.close(1, "alice", 4 * E8)
    for env in net.envs:
        set_price(env, "ETH", 2_200)
    net.prices[ETH_USD] = 2_200 * E8  # the long has a profit, and then a hedge
    net.trade(1, "alice", -4 * E8)
    home.view()
    assert "not an address" in refused("--owner", "0x11")
    assert "has 0 positions" in refused("--market", "BTC-USD")
    reduction = home.run(*arguments, "--health", "40000000")
    assert reduction["reaches_target"]
    assert reduction["health_ppm_before"] < 40_000_000 <= reduction["health_ppm_after"]
    assert [row["chain"] for row in reduction["legs"]] == [FIRST, FIRST + 1]
    assert [row["market"] for row in reduction["legs"]] == ["ETH-USD", "ETH-USD"]
    closes = [row["amount"] for row in reduction["legs"]]
    assert closes[0] - closes[1] == 6 * E8  # the net exposure, and then equal sizes
    both = home.run(
        "trade", "flow", "draft", str(legs), str(home.folder / "legs.json"), "--out", out
    )
    assert [leg["amount"] for leg in both["legs"]] == [*closes, 100, 70]  # and payments with it
    drafted = home.run("trade", "flow", "draft", str(legs), "--out", out)
    assert [leg["market"] for leg in drafted["legs"]] == ["ETH-USD", "ETH-USD"]
    home.run("trade", "flow", "open", out, "--key", key)
    assert [len(sends) for _, _, sends in home.sent] == [1, 1, 1, 1]  # nothing to approve
    home.play("alice", 2)
    assert stages(home) == [2, 2]
    home.view()
    for decision in net.outstanding():
        net.bring(decision)
    home.view()
    home.run("trade", "flow", "pay", drafted["flow"], "--key", key)
    home.play("alice", 2)
    for at in range(2):
        net.fill(at, "alice")
    assert "is not final yet" in refused()
    home.view()
    (flow,) = home.run("trade", "flow", "status", drafted["flow"])
    assert [leg["state"] for leg in flow["legs"]] == ["reduced", "reduced"]
    assert flow["legs"][0]["does"] == "reduces ETH-USD of account 0"
    left = [env.call("Perps", "position", account_id(alice), ETH_USD).value[0] for env in net.envs]
    assert left == [10 * E8 - closes[0], closes[1] - 4 * E8]


def test_an_intent_is_opened_and_followed(home: Home) -> None:
    here, there = home.net.envs
    home.net.count_units_as_dollars()
    row = ORDER | {"recipient": hexed(there.actor("carol")), "fill_within_s": 60}
    path, key = home.folder / "order.json", str(home.folder / "alice.key")
    path.write_text(json.dumps(row))
    dry_run = home.run("trade", "intent", "open", str(path), "--key", key, "--dry")
    assert home.sent == []
    home.run("trade", "intent", "open", str(path), "--key", key)
    (_, _, (*_, call)) = home.sent[0]
    here.send(call.to or b"", call.data, here.actor("alice"))
    terms = OrderTerms(
        here.at["DevToken"],
        *(100, word(there.at["DevToken"]), 90, word(there.actor("carol")), bytes(32)),
        *(there.chain, word(there.at["Intents"])),
    )
    assert dry_run["origin_data"] == hexed(terms.origin_data(dry_run["fill_deadline"]))
    # opened again through the net, so that it sees the logs
    onchain_order = OnchainOrder(here.now + 60, terms.encode())
    struct = (onchain_order.fill_deadline, onchain_order.order_data_type, onchain_order.order_data)
    home.net.send(0, "Intents", "open", struct, sender="alice")
    home.view()
    (shown,) = home.run("trade", "intent", "status")
    assert shown["state"] == "open"
    data = terms.origin_data(onchain_order.fill_deadline)
    payee = word(here.actor("bob"))
    order_id = bytes.fromhex(shown["order"][2:])
    home.net.send(1, "Intents", "fill", order_id, data, payee, sender="bob")
    home.view()
    assert home.run("trade", "intent", "status", shown["order"])[0]["state"] == "paying the filler"
    home.net.bring(home.net.outstanding()[0])
    home.view()
    assert home.run("trade", "intent", "status")[0]["state"] == "filled and paid"


@pytest.mark.parametrize(
    "change",
    [
        {"origin": 5},
        {"recipient": "0x11"},
        {"recipient": "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAeD"},  # the last letter is mistyped
        {"output_amount": 0},
        {"input_token": "EUR"},
    ],
)
@pytest.mark.slow
def test_impossible_orders_are_refused(home: Home, change: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        read_order(home.net.spec, ORDER | change, "order.json", chain_id)
    with pytest.raises(ConfigError):  # a margin account, where there is no vault
        read_order(home.net.spec, ORDER | {"recipient": "11" * 32}, "order.json", chain_id)


def test_a_margin_deadline_needs_an_account_whose_health_holds(home: Home) -> None:
    home.view()
    path, key = home.folder / "order.json", home.folder / "alice.key"
    path.write_text(json.dumps(ORDER | {"health_ppm": 1_050_000}))
    assert "health" in home.refusal("trade", "intent", "open", str(path), "--key", str(key))
    assert home.sent == []


@pytest.mark.parametrize("field", ["token", "into"])
@pytest.mark.slow
def test_a_payer_sees_that_the_other_leg_uses_an_unlisted_contract(home: Home, field: str) -> None:
    path, unlisted = Path(home.draft()), hexed(b"\x11" * 20)
    arguments = ["trade", "flow", "open", str(path), "--home", str(home.folder)]
    shown = CliRunner().invoke(app, arguments, env={"COLUMNS": "200"})
    assert "USDC" in shown.stdout
    assert "WARNING" not in shown.stderr
    flow = json.loads(path.read_text())
    flow["legs"][1][field] = unlisted
    path.write_text(json.dumps(flow))
    assert unlisted in CliRunner().invoke(app, arguments).stderr
