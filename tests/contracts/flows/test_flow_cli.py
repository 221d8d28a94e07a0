"""`keeper trade flow` and `intent` on a home whose archive holds the views of real contracts."""

import json
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from keeper.cli.common.state import home_state
from keeper.cli.main import app
from keeper.cli.trade.flow import plan as cli_plan
from keeper.common.abi import word
from keeper.common.errors import ConfigError, KeyFileError
from keeper.common.units import ChainId, symbol
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import Lender, PoolShares, pool_requests
from keeper.flows import planning
from keeper.flows.order_file import read_order
from keeper.snapshot.decisions import AgreedPrice
from keeper.venues.chain_names import chain_id
from tests.contracts.flows.followed_home import Home, deployed, hexed, home, prepare, rows, stages
from tests.support.contracts import (
    E8,
    ETH_USD,
    USD,
    account_id,
    give_credit,
    republish_prices,
    set_price,
)
from tests.support.flows.net import FIRST, START_BALANCE

__all__ = ["deployed", "home"]

ORDER = {
    "origin": FIRST,
    "destination": FIRST + 1,
    "input_token": "USDC",
    "input_amount": 100,
    "output_token": "USDC",
    "output_amount": 90,
    "recipient": "0x" + "11" * 20,
}


@pytest.mark.slow
def test_open_locks_the_legs_of_one_payer(home: Home) -> None:
    flow, key = home.draft(), str(home.folder / "alice.key")
    assert home.run("trade", "flow", "open", flow)["flow"] == hexed(home.flow.id)
    assert home.sent == []
    home.run("trade", "flow", "open", flow, "--key", key)
    home.play("alice")
    assert stages(home) == [2, 0]
    home.run("trade", "flow", "open", flow, "--key", key)
    assert home.sent == []  # nothing is left to do


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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
