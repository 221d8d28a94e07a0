"""Withdrawals in parts and exits, on real contracts whose first window has ended."""

import json
import time
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import UnreachableError
from keeper.common.units import symbol
from keeper.contracts import encode_call
from keeper.network.deploy.contracts import deploy_chain
from keeper.trader import Client, RefusedError, StillPendingError
from keeper.trader.connection.session import ContractCall
from keeper.trader.intents import withdrawal_parts
from keeper.trader.vault import balances as vault
from tests.support.chains import trader_chains
from tests.support.chains.trader_chains import (
    HUB,
    KEY,
    USD,
    VENUE,
    ApprovingKeeper,
    reverting,
    running_chains,
)
from tests.support.chains.trader_venues import pass_time

pytestmark = pytest.mark.anvil
PAYEE = "0x" + "22" * 20
HOUR_S, EXIT_S = 3_600, 120


@pytest.fixture(scope="module")
def folder(anvil_binary, tmp_path_factory):
    folder = tmp_path_factory.mktemp("net")
    with pytest.MonkeyPatch.context() as hourly:
        hourly.setattr(trader_chains, "deploy_chain", partial(deploy_chain, hourly=800_000 * USD))
        with running_chains(anvil_binary, folder, (HUB, VENUE)):
            yield folder


class Net(SimpleNamespace):
    def command(self, line):
        options = "--network", str(self.folder), "--key", str(self.folder / "key")
        return CliRunner().invoke(app, ["trade", *line.split(), *options])

    def skip(self, seconds):
        pass_time(self.client, seconds)

    def deposit(self, dollars, client=None):
        client = client or self.client
        token = client.connection.chain(HUB).tokens[0].address
        mint = encode_call("DevToken", "mint", client.connection.owner, dollars * USD)
        self.keeper.link.send(HUB, [ContractCall(token, mint)], "")
        client.deposit(dollars, chain=HUB)

    def deposit_early(self, dollars):
        """Deposit, and let the vault's window end."""
        self.deposit(dollars)
        self.skip(HOUR_S)

    def cash(self, address=PAYEE, chain=HUB):
        link = self.client.connection
        token = link.chain(chain).tokens[0].address
        return link.read_word(chain, token, "balanceOf(address)", bytes.fromhex(address[2:]))

    def nonce(self):
        return self.client.web3(HUB).eth.get_transaction_count(self.client.address)

    def other_trader(self):
        """Return another account of the same owner, and a keeper for it."""
        client = Client(self.folder, KEY, index=1)
        return client, ApprovingKeeper(self.folder, client.connection.account)


@pytest.fixture
def net(folder, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    lines = []
    client = Client(folder, KEY, progress=lines.append)
    keeper = ApprovingKeeper(folder, client.connection.account)
    net = Net(client=client, keeper=keeper, folder=folder, lines=lines)

    def pause(_):
        """Let the keeper work, and skip the waits for a window and for an exit."""
        if "room in" in lines[-1] or "next request" in lines[-1] or "exit" in lines[-1]:
            net.skip(HOUR_S // 4 if "exit" not in lines[-1] else EXIT_S // 2)
        keeper.work()

    clock = SimpleNamespace(sleep=pause, monotonic=time.monotonic)
    monkeypatch.setattr("keeper.trader.connection.session.time", clock)
    with reverting(client):
        client.connection.request(HUB, "anvil_setNonce", PAYEE, "0x1")
        yield net


def test_a_request_that_can_never_be_paid_is_refused_with_the_largest_that_can(net):
    net.deposit_early(400_000)
    sent = net.nonce()
    error = str(net.command(f"account withdraw all --chain {HUB} --to {PAYEE}").exception)
    assert "at most 120,000 USDC" in error
    assert f"`keeper trade intent withdraw 400000 USDC --chain {HUB} --to {PAYEE}`" in error
    with pytest.raises(RefusedError, match="can never be paid"):
        net.client.withdraw("120000.000001", chain=HUB)
    assert net.nonce() == sent
    assert net.client.withdraw(120_000, chain=HUB, to=PAYEE).state == "paid"
    assert net.cash() == 120_000 * USD


def test_an_intent_shows_its_schedule_and_pays_all_of_it(net):
    net.deposit_early(150_000)
    plan = net.client.plan_withdrawal("all", chain=HUB, to=PAYEE)
    amounts = [str(dollars * USD) for dollars in (40_500, 29_565, 79_935)]
    assert [part["amount"] for part in plan.steps[0].terms["schedule"]] == amounts
    assert "part 3 of 3: 79,935 USDC, paid after about 2 hours" in str(plan)
    done = net.client.execute(plan)
    assert done.detail == f"the vault on chain {HUB} paid 150,000 USDC in 3 parts"
    assert [part["amount"] for part in done.steps[0].result["parts"]] == amounts
    assert net.cash() == 150_000 * USD


def test_parts_are_resumed_and_leave_room_for_another_trader(net):
    other, others_keeper = net.other_trader()
    net.deposit(195_000)
    net.deposit(5_000, other)
    net.skip(HOUR_S)
    line = f"intent withdraw 100000 --chain {HUB} --to {PAYEE} --yes --no-wait --json"
    intent = json.loads(net.command(line).stdout)
    assert "0 USDC of 100,000 USDC is paid, and 54,000 USDC is requested" in intent["detail"]
    net.keeper.work()
    assert net.client.status(intent["id"]).detail.startswith("54,000 USDC of 100,000 USDC is paid;")
    assert f"resume {intent['id']}" in str(net.client.plan_withdrawal(100_000, chain=HUB))
    sent = net.nonce()
    resumed = net.client.execute(intent["id"], wait=False)
    assert (resumed.state, net.nonce()) == ("interrupted", sent)
    assert "54,000 USDC of 100,000 USDC is paid, and the next request is due" in resumed.detail

    assert "schedule" not in other.plan_withdrawal(5_000, chain=HUB).steps[0].terms
    other.withdraw(5_000, chain=HUB, to=PAYEE, wait=False)
    others_keeper.work()
    assert net.cash() == 59_000 * USD

    assert net.client.execute(intent["id"]).state == "completed"
    assert net.cash() == 105_000 * USD


def test_a_request_whose_answer_was_lost_is_not_repeated(net, monkeypatch):
    net.deposit_early(150_000)
    plan = net.client.plan_withdrawal(50_000, chain=HUB, to=PAYEE)

    def crash(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr("keeper.trader.vault.balances.withdrawal_of", crash)
        net.client.execute(plan)
    net.keeper.work()
    assert net.cash() == 40_500 * USD
    assert net.client.execute(plan.id).state == "completed"
    assert net.cash() == 50_000 * USD


def test_an_outage_during_a_request_neither_ends_the_schedule_nor_repeats_it(net, monkeypatch):
    net.deposit_early(150_000)
    failures, real = [UnreachableError("no endpoint answered")], vault.request_withdrawal

    def request(*arguments, check):
        withdrawal = real(*arguments, check=check)
        if failures:
            raise failures.pop()
        return withdrawal

    monkeypatch.setattr(vault, "request_withdrawal", request)
    done = net.client.execute(net.client.plan_withdrawal(50_000, chain=HUB, to=PAYEE))
    assert (done.state, done.steps[0].result["nonce"]) == ("completed", 2)
    assert net.cash() == 50_000 * USD


@pytest.mark.parametrize("loses_answer", [False, True])
def test_a_part_that_another_lender_has_made_unpayable_is_sized_again(
    net, monkeypatch, loses_answer
):
    other, others_keeper = net.other_trader()
    net.deposit(200_000)
    net.deposit(200_000, other)
    net.skip(HOUR_S)
    plan = net.client.plan_withdrawal(125_000, chain=HUB, to=PAYEE)
    net.client.execute(plan, wait=False)  # it requests 108,000
    other.withdraw(120_000, chain=HUB, wait=False)
    others_keeper.work()
    with pytest.raises(RefusedError, match="too much outflow"):
        net.keeper.work()
    if loses_answer:
        real = vault.cancel_withdrawal

        def cancel(*arguments):
            real(*arguments)
            raise KeyboardInterrupt

        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(vault, "cancel_withdrawal", cancel)
            net.client.execute(plan.id)
    parts = net.client.execute(plan.id).steps[0].result["parts"]
    assert [int(part["amount"]) // USD for part in parts] == [75_600, 49_400]
    assert net.cash() == 125_000 * USD


def test_an_amount_that_one_request_could_pay_is_awaited_even_without_wait(net):
    net.deposit_early(400_000)
    plan = net.client.plan_withdrawal(110_000, chain=HUB, to=PAYEE)
    assert net.client.execute(plan, wait=False).state == "completed"
    assert net.cash() == 110_000 * USD


def test_a_token_that_has_risen_meets_the_keepers_threshold_earlier(net, monkeypatch):
    net.deposit_early(80_000)
    monkeypatch.setattr(withdrawal_parts, "DOLLAR_TOKENS", ())
    monkeypatch.setattr(withdrawal_parts, "prices", lambda _: {symbol("USDC"): 15 * 10**7})
    (step,) = net.client.plan_withdrawal("all", chain=HUB).steps
    assert [int(part["amount"]) // USD for part in step.terms["schedule"]] == [21_600, 58_400]


def test_nothing_is_paid_to_a_token_contract(net):
    net.client.deposit(100, chain=HUB)
    to = "0x" + net.client.connection.chain(HUB).tokens[0].address.hex()
    for line in ("account exit", f"account withdraw 5 --chain {HUB}"):
        assert "is a token or a contract" in str(net.command(f"{line} --to {to}").exception)


def test_nothing_is_paid_to_a_contract_wallet_of_another_chain(net):
    net.client.deposit(100, chain=HUB)
    safe = "0x" + "5a" * 20
    net.client.connection.request(VENUE, "anvil_setCode", safe, "0x00")
    for pay in (net.client.withdraw, net.client.plan_withdrawal):
        with pytest.raises(RefusedError, match="does not exist on"):
            pay(5, chain=HUB, to=safe)


def test_an_order_from_a_home_pays_no_contract_wallet_of_another_chain(net, tmp_path, monkeypatch):
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    link, safe, home = net.client.connection, "0x" + "5a" * 20, tmp_path / "home"
    link.request(HUB, "anvil_setCode", safe, "0x00")
    order = {"origin": HUB, "input_token": "USDC", "input_amount": 100 * USD, "recipient": safe}
    order |= {"destination": VENUE, "output_token": "USDC", "output_amount": 99 * USD}
    (tmp_path / "order.json").write_text(json.dumps(order | {"fill_within_s": "30m"}))
    rpcs = " ".join(f"--rpc={chain}={link.endpoints[chain][0]}" for chain in (HUB, VENUE))
    CliRunner().invoke(app, f"init {home} --network {net.folder}/network.json --quick-keys {rpcs}")
    line = f"trade intent open {tmp_path}/order.json --key {net.folder}/key --home {home}"
    assert "does not exist on" in str(CliRunner().invoke(app, line).exception)


def test_an_exit_takes_back_a_release_that_keepers_left_in_the_queue(net):
    net.deposit(850_000)
    net.client.withdraw(850_000, chain=HUB, wait=False)
    net.keeper.work()
    assert "850,000 USDC waits in the vault's queue" in net.command("account exit --dry").stdout
    assert net.client.exit(to=PAYEE, wait=True).state == "paid"
    assert net.cash() == 850_000 * USD


def test_show_lists_a_queued_release_as_unpaid_until_it_leaves_the_queue(net):
    net.deposit(850_100)
    for amount in (100, 850_000):
        assert not net.client.show().withdrawals
        net.client.withdraw(amount, chain=HUB, wait=False)
        net.keeper.work()
    state = net.client.show()
    assert [one.amount for one in state.withdrawals] == [850_000 * USD]
    assert "the vault's queue" in str(state.warnings)
    notes = {row.amount: row.note for row in net.client.history().movements if row.note}
    assert notes == {-850_000 * USD: "queued, not paid yet"}
    assert "withdrawal (queued," in net.command("account show").stdout
    net.client.exit()
    assert not net.client.show().withdrawals
    assert not any(row.note for row in net.client.history().movements)


def test_a_move_to_another_chain_takes_its_tokens_out_in_parts(net):
    net.deposit_early(150_000)
    plan = net.client.plan_withdrawal(50_000, chain=VENUE, fee=100)
    assert [step.action for step in plan.steps] == ["withdraw", "order"]
    assert len(plan.steps[0].terms["schedule"]) == 2
    assert "fill at most $100,000" in str(net.client.plan_withdrawal(120_000, chain=VENUE))
    assert net.client.execute(plan, wait=False).state == "waiting"


def test_dust_is_referred_to_the_exit(net):
    net.client.deposit("0.4", chain=HUB)
    with pytest.raises(RefusedError, match=r"below about \$1; `keeper trade account exit`"):
        net.client.withdraw("all", chain=HUB)


def test_a_queued_part_that_can_never_leave_is_taken_back_and_sized_again(net):
    other, _ = net.other_trader()
    net.deposit(2_000_000)
    net.deposit(1_500_000, other)
    net.skip(HOUR_S)
    plan = net.client.plan_withdrawal(1_100_000, chain=HUB, to=PAYEE)
    net.client.execute(plan, wait=False)
    net.keeper.work()
    assert (net.cash(), net.client.show().balances[0].deposited) == (0, 1_100_000 * USD)
    other.exit()
    net.skip(EXIT_S)
    other.exit()
    net.skip(HOUR_S)
    assert "540,000 USDC is requested" in net.client.execute(plan.id, wait=False).detail
    assert net.client.show().balances[0].deposited == 2_000_000 * USD


def test_a_timeout_names_the_way_to_the_reason(net):
    net.client.deposit(100, chain=HUB)
    net.client.connection.timeout_s = 0
    with pytest.raises(StillPendingError, match="account show"):
        net.client.withdraw(100, chain=HUB)


def test_show_gives_the_reason_of_an_unpaid_request(net):
    def request(dollars):  # as an older client does, without reading the limits
        link, chain = net.client.connection, net.client.connection.chain(HUB)
        arguments = 0, chain.tokens[0].address, dollars * USD, link.owner
        data = encode_call("Vault", "request_withdraw", *arguments)
        link.send(HUB, [ContractCall(chain.vault, data)], "")
        (withdrawal,) = net.client.show().withdrawals
        assert withdrawal.amount == dollars * USD
        return withdrawal

    net.keeper.fund_pools()
    net.deposit_early(400_000)
    assert "has only 400,000 USDC" in request(500_000).reason
    assert "at most 120,000 USDC" in request(400_000).reason
    assert "can never be paid" in " ".join(net.command("account show").stdout.split())
    net.client.withdraw(100_000, chain=HUB, wait=False)
    assert not net.client.show().withdrawals[0].is_delayed
    net.client.cancel_withdrawal(chain=HUB)
    assert net.client.show().withdrawals == ()

    request(5)
    net.skip(2 * HOUR_S)
    net.client.connection.request(HUB, "anvil_mine", hex(100))
    assert "no sign of the keepers" in net.client.show().withdrawals[0].reason


def test_an_exit_pays_every_chain_without_keepers_and_can_be_repeated(net):
    net.deposit(400_000)
    net.client.deposit(30, chain=VENUE)
    net.client.credit(50)
    net.client.withdraw(5, chain=HUB, wait=False)
    assert json.loads(net.command("account exit --dry --json").stdout)["state"] == "not started"
    assert "400,000 USDC is waiting" in net.command("account exit").stdout
    assert not net.client.show().venues[0].credit_uusd
    sent = net.nonce()
    assert (net.client.exit().state, net.nonce()) == ("waiting", sent)
    net.skip(EXIT_S)
    result = json.loads(net.command(f"account exit --to {PAYEE} --json").stdout)
    assert [(it["state"], it["paid"][0]["amount"]) for it in result["vaults"]] == [
        ("paid", 400_000 * USD),
        ("paid", 30 * USD),
    ]
    assert (net.cash(), net.cash(chain=VENUE)) == (400_000 * USD, 30 * USD)
    assert not net.client.contract(HUB, "Vault").functions.exit_at(net.client.account).call()
    assert (net.client.exit().state, net.client.show().withdrawals) == ("empty", ())


def test_an_expired_exit_and_a_later_deposit_get_a_new_exit(net):
    net.client.deposit(100, chain=HUB)
    net.client.exit()
    net.skip(2 * EXIT_S + 5)
    assert net.client.exit_status().state == "expired"
    (restarted,) = net.client.exit().vaults
    assert restarted.state == "waiting"
    assert "had expired, so a new one waits the whole delay again" in restarted.reason
    net.client.deposit(7, chain=HUB)
    (result,) = net.client.exit(to=PAYEE, wait=True).vaults
    assert (result.state, [it.amount for it in result.paid]) == ("paid", [100 * USD, 7 * USD])


def test_a_position_blocks_the_exit_of_its_own_chain_until_it_is_closed(net):
    net.keeper.fund_pools()
    net.client.deposit(1_000, chain=HUB)
    net.client.deposit(500, chain=VENUE)
    net.client.order("ETH-USD", "0.1")
    assert "close the position on chain 31502" in " ".join(net.client.exit().notes)
    net.skip(EXIT_S)
    result = net.command(f"account exit --to {PAYEE}")
    assert (result.exit_code, net.cash(), net.cash(chain=VENUE)) == (1, 1_000 * USD, 0)
    assert "500 USDC is blocked; close the position" in result.stdout
    net.client.order("ETH-USD", "0.1", close=True)
    assert net.client.exit(to=PAYEE).state == "paid"
    assert net.cash(chain=VENUE) == 500 * USD


def test_an_exit_that_keepers_have_ended_is_reported_before_it_starts_again(net):
    net.client.deposit(100, chain=HUB)
    net.client.exit()
    net.client.withdraw(1, chain=HUB)
    assert [net.client.exit().state for _ in range(2)] == ["challenged", "waiting"]
    assert net.client.cancel_exit().state == "not started"


def test_an_unreachable_chain_does_not_stop_the_exit_on_another(net):
    net.client.deposit(100, chain=HUB)
    result = Client(net.folder, KEY, rpc={VENUE: ()}).exit()
    assert [(it.chain, it.state) for it in result.vaults] == [(HUB, "waiting"), (VENUE, "unknown")]


def test_a_stored_withdrawal_does_not_pay_a_wallet_that_only_another_chain_has_got_since(net):
    safe = "0x" + "5a" * 20
    net.deposit_early(50_000)
    with pytest.raises(RefusedError, match="has sent no transaction"):
        net.client.plan_withdrawal(20_000, chain=HUB, to=safe)
    vouching = Client(net.folder, KEY, unused_receiver=True)
    plan = vouching.plan_withdrawal(20_000, chain=HUB, to=safe)
    net.client.connection.request(VENUE, "anvil_setCode", safe, "0x00")
    ended = net.client.execute(plan)
    assert ended.state == "failed"
    assert "contract" in ended.detail
    assert net.cash(safe) == 0


def test_the_repeat_of_an_interrupted_withdrawal_continues_it_and_a_later_one_is_new(net):
    net.deposit_early(50_000)
    with (
        patch.object(net.keeper, "work", side_effect=KeyboardInterrupt),
        suppress(KeyboardInterrupt),
    ):
        net.client.withdraw(50, chain=HUB, to=PAYEE)
    net.keeper.work()
    assert net.cash() == 50 * USD
    for paid in (50, 100):
        net.client.withdraw(50, chain=HUB, to=PAYEE)
        assert net.cash() == paid * USD
