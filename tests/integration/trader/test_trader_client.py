"""The trader's client and commands on real contracts. There are no keepers; the test fills."""

import json
import urllib.request
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.cli.common import trader as cli_trader
from keeper.cli.main import app
from keeper.common.abi import word
from keeper.common.errors import ConfigError, UnreachableError
from keeper.contracts.order import decode_order
from keeper.devnet.chains import free_port
from keeper.trader import Client, RefusedError, StillPendingError
from keeper.trader.vault import settler
from tests.support.chains.trader_chains import HUB, KEY, USD, VENUE, reverting, running_chains
from tests.support.chains.trader_venues import pass_time
from tests.support.pages.browser_wallet import page_request

pytestmark = pytest.mark.anvil
PAYEE = "0x" + "22" * 20


@pytest.fixture(scope="module")
def chains(anvil_binary, tmp_path_factory):
    folder = tmp_path_factory.mktemp("net")
    with running_chains(anvil_binary, folder, (HUB, VENUE)) as urls:
        yield folder, urls


@pytest.fixture
def net(chains, tmp_path, monkeypatch):
    folder, urls = chains
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    client = Client(folder, KEY)

    def keeper(line, key=("--key", str(folder / "key"))):
        return CliRunner().invoke(app, ["trade", *line.split(), "--network", str(folder), *key])

    with reverting(client):
        client.connection.request(HUB, "anvil_setNonce", PAYEE, "0x1")
        yield SimpleNamespace(client=client, keeper=keeper, folder=folder, urls=urls)


def fill(client, step):
    """Fill an intent's order with the trader's own tokens."""
    order = decode_order(bytes.fromhex(step.terms["order"][2:]))
    connection, chain = client.connection, client.connection.chain(order.destination_chain)
    contract = client.contract(chain.id, "Intents")
    data = contract.encode_abi(
        "fill",
        (step.result["order"], order.origin_data(step.result["deadline"]), word(connection.owner)),
    )
    address = chain.contract("Intents")
    calls = connection.approval(chain.id, chain.tokens[0].address, address, order.output_amount)
    connection.send(
        chain.id, [*calls, settler.ContractCall(address, bytes.fromhex(data[2:]))], "fill"
    )


def test_a_deposit_by_command_is_shown_with_its_margin(net):
    assert net.keeper("account deposit 1,250.5 --chain 31501").exit_code == 0
    shown = json.loads(net.keeper(f"account show {net.client.address} --json", key=()).stdout)
    assert [(row["deposited"], row["wallet"]) for row in shown["balances"]] == [
        (1_250_500_000, 8_749_500_000),
        (0, 10_000 * USD),
    ]
    assert 1_240 * USD < shown["free_collateral_uusd"] <= shown["equity_uusd"] <= 1_250_500_000
    assert "1,250.5" in net.keeper("account show").stdout


def test_a_deposit_replaces_a_smaller_allowance_on_a_chain_that_takes_time_to_mine(net):
    """The second approval is estimated before the first has set the allowance to 0."""
    client, connection = net.client, net.client.connection
    chain = connection.chain(HUB)
    token, vault = chain.tokens[0].address, chain.contract("Vault")
    connection.send(HUB, connection.approval(HUB, token, vault, USD), "approve")
    sent = []

    def mine_after_both_approvals(line):
        sent.extend([line] * line.startswith("sent: "))
        if len(sent) == 2:
            for method, params in (("evm_mine", []), ("evm_setAutomine", [True])):
                post(net.urls[str(HUB)], method, params)

    connection.progress = mine_after_both_approvals
    connection.request(HUB, "evm_setAutomine", False)
    try:
        client.deposit(100, chain=HUB)
    finally:
        connection.request(HUB, "evm_setAutomine", True)
    assert connection.token_balance(HUB, chain.tokens[0]) == 9_900 * USD


def post(url, method, params):
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
    request = urllib.request.Request(url, body, {"content-type": "application/json"})
    urllib.request.urlopen(request).close()


def test_refusals_name_their_cause_and_send_nothing(net):
    client = net.client
    client.deposit(100, chain=HUB)
    sent = [client.web3(chain).eth.get_transaction_count(client.address) for chain in (HUB, VENUE)]
    for action, text in (
        (lambda: client.deposit(20_000, chain=HUB), "the wallet holds 9,900.00 USDC, not 20,000"),
        (lambda: client.credit(500), r"needs about \$[0-9.,]+ more collateral"),
        (lambda: client.order("eth-usd", 1), "liquidity pool is empty.*keeper trade pool lend"),
        (lambda: client.order("ETH-USD", 1, close=True), "position is smaller"),
        (
            lambda: client.withdraw(5, chain=VENUE),
            "holds 0 USDC here.*keeper trade intent withdraw",
        ),
        (lambda: client.plan_withdrawal(100, chain=VENUE), "withdraw at most 9[0-9.]+ USDC"),
        (lambda: client.plan_position("ETH-USD", 1), "pool cannot cover"),
        (lambda: Client(net.folder, b"\x33" * 32).credit(0), "no native token"),
    ):
        with pytest.raises(RefusedError, match=text):
            action()
    assert sent == [client.web3(c).eth.get_transaction_count(client.address) for c in (HUB, VENUE)]


def test_an_endpoint_that_is_down_or_on_another_chain_is_skipped(net):
    dead, wrong = f"http://127.0.0.1:{free_port()}/secret", net.urls[str(VENUE)]
    client = Client(net.folder, KEY, rpc={HUB: [dead, wrong, net.urls[str(HUB)]]})
    assert client.web3(HUB).eth.chain_id == HUB
    with pytest.raises(UnreachableError, match="it serves chain 31502") as error:
        Client(net.folder, KEY, rpc={HUB: [dead, wrong]}).show()
    assert "secret" not in str(error.value)
    socket = net.urls[str(HUB)].replace("http", "ws")
    assert Client(net.folder, KEY, rpc={HUB: socket}).web3(HUB).eth.chain_id == HUB


def test_a_delivery_shows_its_plan_first_and_completes_with_the_fill(net):
    line = f"intent deliver 100 --chain 31502 --to {PAYEE} --fee 1 --within 10m"
    planned = net.keeper(f"{line} --dry").stdout
    assert "lock 101 USDC on chain 31501" in planned
    assert "$1.00 in fees" in planned
    assert "no filler is known" in planned
    assert "--yes" in str(net.keeper(line).exception)
    assert net.client.intents() == []
    opened = json.loads(net.keeper(f"{line} --yes --no-wait --json").stdout)
    intent = net.client.status(opened["id"][:6])
    assert (intent.state, intent.detail) == ("waiting", "the order is open")
    fill(net.client, intent.steps[0])
    assert "completed" in net.keeper("intent status").stdout
    assert Client(net.folder, address=PAYEE).show().balances[1].wallet == 100 * USD
    assert net.client.execute(intent).state == "completed"
    assert net.client.show().balances[0].wallet == (10_000 - 101) * USD


def test_an_interrupted_order_is_opened_once_and_ends_in_a_refund(net, monkeypatch):
    client, open_order = net.client, settler.open_order

    def interrupted(*arguments):
        open_order(*arguments)
        raise KeyboardInterrupt

    plan = client.plan_delivery(100, chain=VENUE, within="1m")
    with monkeypatch.context() as patch:
        patch.setattr(settler, "open_order", interrupted)
        with pytest.raises(KeyboardInterrupt):
            client.execute(plan)
    client.execute(plan.id, wait=False)
    assert client.contract(HUB, "Intents").functions.nonces(client.address).call() == 1
    pass_time(client, 8 * 86_400)
    assert client.status(plan.id).detail == "the order is refunding"
    assert len(client.escape(plan.id)) == 1
    assert client.status(plan.id).state == "refunded"
    assert net.keeper(f"intent resume {plan.id}").exit_code == 1
    assert client.show().balances[0].wallet == 10_000 * USD


def test_without_any_keeper_the_network_file_and_a_key_get_orders_refunded(
    net, tmp_path, monkeypatch
):
    line = "intent deliver 100 --chain 31502 --fee 1 --within 1m --yes --no-wait --json"
    first, *_ = (json.loads(net.keeper(line).stdout) for _ in range(3))
    order = first["steps"][0]["result"]["order"]
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another machine"))
    assert "7 days after" in str(net.keeper("intent escape all").exception)
    net.client.connection.request(HUB, "evm_increaseTime", 8 * 86_400)
    net.client.connection.request(HUB, "evm_mine")
    dead = f"--rpc {VENUE}=http://127.0.0.1:{free_port()}"
    for name, refunds in ((order[:12], 1), ("all", 2)):
        done = net.keeper(f"intent escape {name} {dead} --json")
        assert len(json.loads(done.stdout)["transactions"]) == refunds
    assert "0 open orders" in str(net.keeper(f"intent escape {order}").exception)
    assert net.client.show().balances[0].wallet == 10_000 * USD
    line = f"intent collect {net.client.address} --chain {HUB} --token USDC --json"
    assert json.loads(net.keeper(line, key=()).stdout) == {"owed": 0}


def test_pool_requests_and_flows_need_no_home(net, tmp_path):
    for request in ("lend $1,000", "leave 50%"):
        assert net.keeper(f"pool {request} --chain {VENUE}").exit_code == 0
    leg = {"payer": net.client.address, "token": "USDC", "amount": USD, "receiver": PAYEE}
    legs, flow = tmp_path / "legs.json", tmp_path / "flow.json"
    legs.write_text(json.dumps([leg | {"chain": chain} for chain in (HUB, VENUE)]))
    assert net.keeper(f"flow draft {legs} --out {flow} --within 10m", key=()).exit_code == 0
    opened = json.loads(net.keeper(f"flow open {flow} --json").stdout)
    assert [row.wallet for row in net.client.show().balances] == [9_999 * USD] * 2
    paid = json.loads(net.keeper(f"flow pay {opened['flow'][:8]} --json").stdout)
    assert (paid["flow"], paid["transactions"]) == (opened["flow"], [])  # it has no outcome
    pass_time(net.client, 8 * 86_400)
    assert net.keeper(f"flow escape {flow}").exit_code == 0
    assert [row.wallet for row in net.client.show().balances] == [10_000 * USD] * 2


def test_a_withdrawal_uses_the_destination_first_and_can_be_cancelled(net):
    client = net.client
    client.deposit(500, chain=HUB)
    client.deposit(30, chain=VENUE)
    plan = client.plan_withdrawal(100, chain=VENUE, to=PAYEE, fee=2)
    assert [(step.action, step.chain, step.terms.get("amount")) for step in plan.steps] == [
        ("withdraw", VENUE, str(30 * USD)),
        ("withdraw", HUB, str(72 * USD)),
        ("order", HUB, None),
    ]
    client.connection.timeout_s = 0
    with pytest.raises(StillPendingError, match="keepers to release"):
        client.withdraw(30, chain=VENUE)
    assert net.keeper("account withdraw --chain 31502 --cancel usdc").exit_code == 0
    assert "no withdrawal" in str(
        net.keeper("account withdraw --chain 31502 --cancel USDC").exception
    )


def test_a_browser_wallet_sends_the_transactions(net, monkeypatch):
    eth, actions = net.client.web3(HUB).eth, []
    net.client.connection.request(HUB, "anvil_impersonateAccount", net.client.address)

    def act_as_page(url):
        (request,) = page_request(url, "page.json")["requests"]
        actions.append(request["text"])
        sent = eth.send_transaction({"from": net.client.address, **request["transaction"]})
        page_request(url, "answer", {"index": 0, "answer": sent.hex()})

    monkeypatch.setattr("webbrowser.open", act_as_page)
    monkeypatch.setattr(cli_trader, "BROWSER_PORT", free_port())
    done = net.keeper("account deposit 7 --chain 31501", key=("--browser", net.client.address))
    assert done.exit_code == 0, repr(done.exception)
    assert actions == ["set the token allowance to deposit 7 USDC", "deposit 7 USDC"]
    assert net.client.show().balances[0].deposited == 7 * USD


def order_file(folder, **changes):
    """Write an order for 99 USDC. A change to None leaves its field out."""
    row = {"origin": HUB, "input_token": "USDC", "input_amount": 100 * USD, "recipient": PAYEE}
    row |= {"destination": VENUE, "output_token": "USDC", "output_amount": 99 * USD, **changes}
    path = folder / "order.json"
    path.write_text(json.dumps({name: value for name, value in row.items() if value is not None}))
    return path


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"fill_within": 600}, "unknown field 'fill_within'.*did you mean 'fill_within_s'"),
        ({"input_token": None}, "missing field 'input_token'"),
        ({"fill_within_s": "soon"}, "invalid field 'fill_within_s'"),
        ({"fill_within_s": 1_800_000_000}, "invalid field 'fill_within_s'"),
        ({"output_amount": True}, "invalid field 'output_amount'"),
        ({"input_amount": 2**256}, "invalid field 'input_amount'"),
        ({"destination": [1]}, "invalid field 'destination'.*31501, 31502"),
        ({"recipient": 5}, "invalid field 'recipient'"),
        ({"health_ppm": "high"}, "invalid field 'health_ppm'"),
        ({"fill_within_s": "10m"}, ""),
    ],
)
def test_order_files_are_validated_by_field(net, tmp_path, change, text):
    result = net.keeper(f"intent open {order_file(tmp_path, **change)} --dry")
    if text:
        with pytest.raises(ConfigError, match=text):
            raise result.exception
    else:
        assert "within 600 s" in result.stdout


@pytest.mark.parametrize(("unit", "low"), [(1, True), (USD, False)])
def test_an_order_file_with_a_low_fee_gets_a_note(net, tmp_path, unit, low):
    path = order_file(tmp_path, input_amount=1000 * unit, output_amount=990 * unit)
    result = net.keeper(f"intent open {path} --dry --json")
    assert result.exit_code == 0
    assert ("far below the usual" in result.stderr) == low
    assert "far below" not in result.stdout
