"""A request at real contracts ends in its effect or in a reason, as stand-in keepers report it."""

import json
from itertools import count
from types import SimpleNamespace

import msgspec
import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.amounts import dollars
from keeper.snapshot.queries.objects import AccountLoan
from keeper.snapshot.queries.outcomes import Refusal, RequestState
from keeper.trader import Client, RefusedError, StillPendingError
from keeper.trader.account import request_delays
from keeper.trader.account.statement import read_statement
from keeper.trader.intents import pool_steps
from keeper.trader.page import forms
from tests.integration.trader.keeper_answers import answers, sealed
from tests.integration.trader.venue_steps import ETH, finalize, net, publish, sizes
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, USD, VENUE
from tests.support.chains.trader_venues import client, folder, keeper

__all__ = ["answers", "client", "folder", "keeper", "net"]
pytestmark = pytest.mark.anvil
LOAN = {"form": "lend", "chain": str(VENUE), "amount": "1500"}
ORDER = {"form": "trade", "market": "ETH-USD", "chain": str(VENUE), "side": "long"}


def plan(client, form):
    return msgspec.convert(form, forms.AnyForm).plan(client)


@pytest.fixture
def informed(client, folder, answers, tmp_path):
    """Return a function that gives a client whose keeper reports the open requests, changed."""

    def with_keeper(requests=None, **changes):
        requests = read_statement(client.connection).requests if requests is None else requests
        finalize(client, HUB, VENUE, OTHER_VENUE)
        rows = [msgspec.structs.replace(request, **changes).json() for request in requests]
        answers["first"] = sealed(client, requests=rows)
        api = [f"{answers['url']}/first"]
        return Client(folder, KEY, api=api, state_dir=tmp_path, timeout=1)

    return with_keeper


@pytest.mark.parametrize("form", [LOAN, LOAN | {"side": "leave", "amount": "50%"}], ids=str)
def test_a_request_to_a_pool_completes_only_once_it_is_served(client, informed, form):
    intent = client.execute(plan(client, form)[0])
    assert (intent.state, "not confirmed" in intent.detail) == ("waiting", True)
    requests = read_statement(client.connection).requests
    for changes, text in (
        ({"reason": Refusal.BREAKER}, Refusal.BREAKER.text),
        ({"state": RequestState.ACCEPTED, "reason": None}, "keepers have accepted"),
        ({"state": RequestState.UNKNOWN, "reason": None}, "no longer know its outcome"),
    ):
        shown = informed(requests, **changes).execute(intent.id)
        assert (shown.state, text in shown.detail) == ("waiting", True), shown.detail
    served = informed(requests, state=RequestState.SERVED, reason=None)
    assert served.status(intent.id).state == "completed"


def test_leaving_waits_until_the_pools_debt_is_paid(client, informed, answers):
    client.order("ETH-USD", 1, chain=VENUE)
    intent = client.execute(plan(client, LOAN | {"side": "leave", "amount": "100%"})[0])
    requests = read_statement(client.connection).requests
    trader = informed(requests, state=RequestState.SERVED, reason=None)
    paid = answers["first"]
    answers["first"] = sealed(client, debt=-700, requests=paid["requests"])
    waiting = trader.status(intent.id)
    assert (waiting.state, "$700.00 has not arrived" in waiting.detail) == ("waiting", True)
    answers["first"] = paid
    assert trader.status(intent.id).state == "completed"


def test_a_wait_ends_if_no_keeper_reports_the_request(client, informed, answers, monkeypatch):
    intent = client.execute(plan(client, LOAN)[0])
    trader = informed()
    answers["first"] = None
    monkeypatch.setattr(pool_steps, "time", SimpleNamespace(monotonic=count(0, 50).__next__))
    trader.connection.timeout_s = 10**6
    ended = trader.execute(intent.id)
    assert (ended.state, "not confirmed" in ended.detail) == ("waiting", True)


def test_a_refused_loan_fails_with_its_reason_and_the_amount_that_is_served(
    client, folder, informed
):
    command = f"trade pool lend 2500 --chain {VENUE} --key {folder}/key --network {folder} --json"
    sent = CliRunner(env={"XDG_STATE_HOME": str(client.state_dir)}).invoke(app, command.split())
    assert "keepers will probably refuse this" in sent.stderr
    assert json.loads(sent.stdout)["state"].startswith("requested")
    keeper = informed(state=RequestState.REFUSED, reason=Refusal.NOT_DOLLARS, servable=2_000 * USD)
    follower = Client(folder, KEY, api=keeper.api, state_dir=client.state_dir / "flowkeeper")
    intent = follower.status(json.loads(sent.stdout)["intent"])
    assert (intent.state, intent.condition) == ("failed", "refused")
    assert f"{Refusal.NOT_DOLLARS.text}; they would have served $2,000.00" in intent.detail
    result = intent.steps[0].result
    assert (result["reason"], result["servable_uusd"]) == ("not_dollars", 2_000 * USD)


def test_previews_count_a_pending_loan(client):
    most = plan(client, ORDER | {"size": "max"})[1].size
    client.execute(plan(client, LOAN)[0])
    with pytest.raises(RefusedError, match=r"only \$500.00 of free dollars"):
        plan(client, LOAN)
    intent, order = plan(client, ORDER | {"size": "max"})
    assert (order.size, intent.cautions) == (pytest.approx(most / 4, rel=0.02), [])
    (caution,) = plan(client, ORDER | {"size": "2"})[0].cautions
    assert caution.startswith("A LOAN IS PENDING")


def test_a_withdrawal_is_refused_if_a_pending_loan_leaves_too_little_for_it(client):
    client.execute(plan(client, ORDER | {"size": "1"})[0])
    finalize(client, HUB, VENUE, OTHER_VENUE)
    amount = str(client.show().lendable_uusd * 2 // 3 // USD)
    withdrawal = {"form": "withdraw", "chain": str(HUB), "token": "USDC", "amount": amount}
    plan(client, withdrawal)
    client.execute(plan(client, LOAN | {"amount": str(int(amount) * 4 // 5)})[0])
    with pytest.raises(RefusedError, match="and a pending loan or withdrawal need"):
        plan(client, withdrawal)


def test_the_largest_order_is_served_and_is_reversed_in_one_intent(client):
    intent, order = plan(client, ORDER | {"size": "max"})
    with pytest.raises(RefusedError, match=f"more collateral.*or order at most {order.size / ETH}"):
        plan(client, ORDER | {"size": f"${order.notional_uusd * 1.3 / USD:.2f}"})
    assert (client.execute(intent).state, sizes(client)) == ("completed", {VENUE: order.size})
    reversal, after = plan(client, ORDER | {"side": "reverse", "size": "100%"})
    assert (after.size, after.fees_uusd) == (-2 * order.size, 2 * order.fees_uusd)
    assert (client.execute(reversal).state, sizes(client)) == ("completed", {VENUE: -order.size})
    assert client.show().health_ppm == pytest.approx(after.health_ppm, rel=0.01)


@pytest.fixture
def refusing(client, keeper, informed, monkeypatch):
    """Return a function that gives a client whose keeper finds too little for the next request."""
    monkeypatch.setattr(request_delays, "time", SimpleNamespace(monotonic=count(0, 10**4).__next__))

    def with_keeper(meanwhile):
        def refuse():
            monkeypatch.setattr(keeper, "work", lambda: None)
            requests = read_statement(client.connection).requests
            meanwhile()
            informed(requests, reason=Refusal.NOT_FREE, servable=40 * USD)

        monkeypatch.setattr(keeper, "work", refuse)
        trader = informed()
        trader.connection.timeout_s = 5
        return trader

    return with_keeper


def test_a_withdrawal_that_stays_open_gives_the_keepers_reason(refusing):
    with pytest.raises(StillPendingError, match="need the collateral; they would serve 40 USDC"):
        refusing(lambda: None).withdraw(50, chain=HUB)


def test_an_order_fails_once_its_collateral_no_longer_covers_the_credit(client, keeper, refusing):

    def take_collateral():
        client.withdraw(1_900, chain=HUB, wait=False)
        keeper.skip_credits(VENUE)
        type(keeper).work(keeper)

    trader = refusing(take_collateral)
    trader.connection.timeout_s = 60
    intent = trader.execute(plan(trader, ORDER | {"size": "2"})[0])
    assert (intent.state, intent.steps[0].result["reason"]) == ("failed", "not_free")
    assert "they would serve $40.00" in intent.detail


def test_max_is_accepted_beside_a_position_and_as_a_refusal_prints_it(client):
    client.order("ETH-USD", 2, chain=VENUE)
    withdrawal = {"form": "withdraw", "token": "USDC", "chain": str(HUB)}
    with pytest.raises(RefusedError, match="open positions need") as refused:
        plan(client, withdrawal | {"amount": "2000"})
    typed = plan(client, withdrawal | {"amount": refused.value.remedy.split()[-2]})[0]
    free, most = (
        client.show().balances[0].withdrawable,
        plan(client, withdrawal | {"amount": "100%"})[0],
    )
    assert typed.steps[0].terms["amount"] == most.steps[0].terms["amount"] == str(free)
    assert client.execute(most).state == "completed"
    assert client.show().health_ppm > 10**6


def test_a_request_for_all_follows_a_balance_that_keepers_lower_meanwhile(
    client, keeper, monkeypatch
):

    def collect_first():
        if client.show().balances[0].deposited == 2_000 * USD:
            keeper.transfer(
                HUB, bytes(31) + b"\x01", client.connection.chain(HUB).tokens[0].address, 9 * USD
            )
            keeper._new(client.connection.chain(HUB), "Vault", "WithdrawRequested")
        type(keeper).work(keeper)

    monkeypatch.setattr(keeper, "work", collect_first)
    assert client.withdraw("all", chain=HUB).amount == 1_991 * USD


def test_unused_credit_is_given_back_for_a_loan(client):
    client.credit(500, chain=VENUE)
    assert client.show().lendable_uusd == 2_000 * USD
    client.execute(plan(client, LOAN | {"amount": "100%"})[0])
    assert not any(venue.credit_uusd for venue in client.show().venues)


def test_leaving_takes_dollars_and_needs_a_share(client, folder, answers, informed):
    leave = LOAN | {"side": "leave", "amount": "50%"}
    trader = informed(requests=[])
    with pytest.raises(RefusedError, match="no share of the pool"):
        plan(trader, leave)
    answers["first"] = sealed(client, loans=[AccountLoan(VENUE, 800_009_999, 0, 0).json()])
    with pytest.raises(RefusedError, match=r"take at most \$800.00"):
        plan(trader, leave | {"amount": "900"})
    goals = [plan(trader, leave | {"amount": text})[0].goal for text in ("$200", "$800.00")]
    assert [goal.split()[1] for goal in goals] == ["25.00", "100.00"]


def test_a_close_of_a_pending_addition_previews_both_fill_fees(client):
    client.order("ETH-USD", 1, chain=VENUE)
    client.order("ETH-USD", "0.02", chain=VENUE, wait=False)
    intent, preview = plan(client, ORDER | {"side": "close", "size": "100%"})
    client.execute(intent)
    charged = sum(entry.fee_uusd for entry in client.history().entries if entry.kind == "close")
    assert preview.fees_uusd == intent.fees_uusd == charged == 1_730_000


def test_an_interrupted_order_and_withdrawal_end_by_their_effect(client, keeper):
    client.credit(500, chain=VENUE)
    client.connection.timeout_s = 0
    intents = plan(client, ORDER | {"size": "1"})[0], client.plan_withdrawal(100, chain=HUB)
    for intent in intents:
        with pytest.raises(StillPendingError):
            client.execute(intent)
    assert [client.status(intent.id).state for intent in intents] == ["waiting"] * 2
    client.discard(intents[1].id)
    where = f"100 USDC stays requested, and keepers pay it to your wallet on chain {HUB}"
    assert client.status(intents[1].id).detail == f"discarded; {where}"
    keeper.work()
    filled = client.status(intents[0].id)
    assert (filled.state, filled.detail) == ("completed", f"traded on chain {VENUE} at $3,000.00")


def test_the_commands_name_a_near_liquidation_a_past_one_and_a_debt(client, keeper, folder):
    def output(line):
        command = f"trade account {line} --key {folder}/key --network {folder}"
        result = CliRunner(env={"XDG_STATE_HOME": str(client.state_dir)}).invoke(
            app, command.split()
        )
        return " ".join(result.output.split())

    client.order("ETH-USD", 6, chain=VENUE)
    publish(keeper, 2_900)
    finalize(client, HUB, VENUE)
    assert "To restore 1.60, deposit $" in output("show")
    publish(keeper, 2_600)
    keeper.liquidate(VENUE, 6 * ETH)
    shown = output("show")
    assert "keepers liquidated 6 ETH-USD" in shown
    entry = client.history().entries[0]
    debt = entry.fee_uusd - entry.realised_uusd - 2_000 * USD
    assert f"cost a bonus of {dollars(entry.fee_uusd)}" in shown
    assert f"realised a loss of {dollars(-entry.realised_uusd)}" in shown
    assert debt == pytest.approx((2_400 + 156 - 2_000) * USD, rel=0.02)
    assert f"the account owes {dollars(debt)}" in shown
    rest = f"Keepers take that from this deposit, and about ${(1_000 * USD - debt) // USD}."
    deposit = {"form": "deposit", "token": "USDC", "chain": str(HUB), "amount": "1000"}
    assert rest in plan(client, deposit)[0].cautions[0]
    assert all(rest in output(f"deposit 1000 --chain {HUB} {dry}") for dry in ("--dry", ""))
