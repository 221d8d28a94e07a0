"""`keeper wallet withdraw` and `keeper network verify` beside a vault that limits payments."""

import json
import time
from base64 import b64encode
from itertools import chain as chain_of
from itertools import repeat
from types import SimpleNamespace

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import LocalError
from keeper.contracts import encode_call
from keeper.contracts.records.positions import pool_account
from keeper.network.verify.pool_payout import ROW, lender_rows
from keeper.settings import home as home_folder
from keeper.settings import network
from keeper.trader.connection.session import ContractCall
from keeper.transactions.sessions.session import open_session
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.anvil import anvil_binary
from tests.support.chains.trader_chains import HUB, USD, VENUE, ApprovingKeeper, running_chains

__all__ = ["anvil_binary"]
pytestmark = pytest.mark.anvil
PAYEE = b"\x22" * 20


@pytest.fixture
def net(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with running_chains(anvil_binary, tmp_path, (HUB, VENUE)) as urls:
        endpoints = {int(chain): (url,) for chain, url in urls.items()}
        (tmp_path / "password").write_text("secret\n")
        operator = home_folder.create(
            tmp_path / "home",
            tmp_path / "network.json",
            endpoints,
            "secret",
            mode="off",
            p2p_port=4001,
            http_port=9640,
            bootstrap=(),
            password_file=tmp_path / "password",
            work=TEST_KDF_COST,
        ).address
        spec = network.load(tmp_path / "network.json")
        keeper = ApprovingKeeper(tmp_path, spec.account(operator))
        keeper.link.request(HUB, "anvil_setBalance", "0x" + operator.hex(), hex(10**18))
        yield SimpleNamespace(
            folder=tmp_path, spec=spec, keeper=keeper, endpoints=endpoints, operator=operator
        )


def skip(net, seconds):
    net.keeper.link.request(HUB, "evm_increaseTime", seconds)
    net.keeper.link.request(HUB, "evm_mine")


def give(net, account, dollars):
    link, chain = net.keeper.link, net.spec.chain(HUB)
    token, amount = chain.tokens[0].address, dollars * USD
    calls = [
        ContractCall(token, encode_call("DevToken", "mint", link.owner, amount)),
        *link.approval(HUB, token, chain.vault, amount),
        ContractCall(chain.vault, encode_call("Vault", "deposit_for", account, token, amount)),
    ]
    link.send(HUB, calls, "")
    skip(net, 3_600)


def withdraw(net, *options):
    arguments = ["wallet", "withdraw", "0x" + PAYEE.hex(), "--account", "margin", *options]
    home = "--home", str(net.folder / "home")
    return CliRunner().invoke(app, [*arguments, *home, "--unused-receiver", "--yes", "--json"])


def pause_with(monkeypatch, pause):
    clock = SimpleNamespace(sleep=pause, monotonic=time.monotonic)
    monkeypatch.setattr("keeper.trader.connection.session.time", clock)


def test_a_large_margin_balance_is_requested_in_parts(net, monkeypatch):
    def pause(_):
        net.keeper.work()
        skip(net, 1_200)

    give(net, net.keeper.account, 150_000)
    refusal = str(withdraw(net, "--amount", "50000").exception)
    assert "at most 45,000 USDC" in refusal
    assert "add --wait" in refusal

    first = withdraw(net)
    assert (first.exit_code, json.loads(first.stdout)[0]["amount"]) == (1, "40500"), first.output
    assert "part 3 of 3: 79,935 USDC" in first.stderr
    net.keeper.work()
    early = withdraw(net)
    assert (early.exit_code, json.loads(early.stdout)) == (1, [])
    assert "repeat this command in about 60 minutes" in early.stderr

    pause_with(monkeypatch, pause)
    rest = withdraw(net, "--wait")
    assert [row["amount"] for row in json.loads(rest.stdout)] == ["29565", "79935"]
    token = net.spec.chain(HUB).tokens[0].address
    cash = net.keeper.link.read_word(HUB, token, "balanceOf(address)", PAYEE)
    assert (rest.exit_code, cash) == (0, 150_000 * USD)


def test_an_interrupted_amount_is_continued_and_a_cancellation_is_no_payment(net, monkeypatch):
    link, chain = net.keeper.link, net.spec.chain(HUB)
    token = chain.tokens[0].address

    def work():
        net.keeper.work()
        skip(net, 1_200)

    def interrupt():
        work()
        raise LocalError("interrupted")

    def cancel():
        owner = "0x" + net.operator.hex()
        data = "0x" + encode_call("Vault", "cancel_withdraw", 0, token).hex()
        link.request(HUB, "anvil_impersonateAccount", owner)
        call = {"from": owner, "to": "0x" + chain.vault.hex(), "data": data}
        link.receipt(HUB, link.request(HUB, "eth_sendTransaction", call))

    def run(dollars, *pauses):
        steps = chain_of(pauses, repeat(work))
        pause_with(monkeypatch, lambda _: next(steps)())
        result = withdraw(net, "--amount", str(dollars), "--wait")
        return result.exit_code, link.read_word(HUB, token, "balanceOf(address)", PAYEE) // USD

    give(net, net.keeper.account, 400_000)
    assert run(150_000, interrupt) == (1, 108_000)
    assert run(150_000) == (0, 150_000)
    assert run(1_000, cancel, *[lambda: skip(net, 1)] * 50) == (1, 150_000)


def test_the_stored_request_of_release_0_7_is_finished(net, monkeypatch):
    link, chain = net.keeper.link, net.spec.chain(HUB)
    token, owner = chain.tokens[0].address, "0x" + net.operator.hex()
    give(net, net.keeper.account, 5_000)
    data = encode_call("Vault", "request_withdraw", 0, token, 300 * USD, PAYEE)
    link.request(HUB, "anvil_impersonateAccount", owner)
    call = {"from": owner, "to": "0x" + chain.vault.hex(), "data": "0x" + data.hex()}
    block = link.receipt(HUB, link.request(HUB, "eth_sendTransaction", call)).block
    places = {"vault": chain.vault, "token": token, "recipient": PAYEE}
    stored = {name: b64encode(address).decode() for name, address in places.items()}
    stored |= {"chain": HUB, "units": 300 * USD, "block": block, "time_s": int(time.time())}
    stored |= {"total": 1_000 * USD, "earlier": 200 * USD}
    (net.folder / "home" / "margin-requests.json").write_text(json.dumps([stored]))
    pause_with(monkeypatch, lambda _: net.keeper.work())
    result = withdraw(net, "--amount", "1000", "--wait")
    assert [row["amount"] for row in json.loads(result.stdout)] == ["500"]
    assert link.read_word(HUB, token, "balanceOf(address)", PAYEE) == 800 * USD


def test_verify_gives_the_time_of_the_largest_lender(net):
    async def row():
        async with open_session(net.endpoints) as session:
            return (await lender_rows(session, net.spec))[ROW]

    assert trio.run(row) == "the pools hold no tokens yet"
    give(net, pool_account(net.spec, VENUE), 3_000_000)
    assert trio.run(row).endswith(
        "3,000,000 USDC on chain 31501, and needs about 11.1 hours to withdraw it in 12 parts;"
        " one payment is at most 900,000 USDC"
    )
