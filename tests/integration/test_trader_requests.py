"""A request at real contracts ends in its effect or in a reason, as stand-in keepers report it."""

import json
from itertools import count
from types import SimpleNamespace

import msgspec
import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.snapshot.queries.outcomes import Refusal, RequestState
from keeper.trader import Client, RefusedError, StillPendingError
from keeper.trader.account import request_delays
from keeper.trader.account.statement import read_statement
from keeper.trader.intents import pool_steps
from keeper.trader.page import forms
from tests.integration.test_trader_positions import ETH, finalize, folder, net, sizes
from tests.integration.test_trader_statement import answers, sealed
from tests.support.anvil import anvil_binary
from tests.support.trader_chains import HUB, KEY, OTHER_VENUE, USD, VENUE

__all__ = ["answers", "anvil_binary", "folder", "net"]
pytestmark = pytest.mark.anvil
LOAN = {"form": "lend", "chain": str(VENUE), "amount": "1500"}
ORDER = {"form": "trade", "market": "ETH-USD", "chain": str(VENUE), "side": "long"}


def plan(client, form):
    return msgspec.convert(form, forms.AnyForm).plan(client)


@pytest.fixture
def informed(net, folder, answers, tmp_path):
    """Return a function that gives a client whose keeper reports the open requests, changed."""
    client, _ = net

    def with_keeper(requests=None, **changes):
        requests = read_statement(client.connection).requests if requests is None else requests
        finalize(client, HUB, VENUE, OTHER_VENUE)
        rows = [msgspec.structs.replace(request, **changes).json() for request in requests]
        answers["first"] = sealed(client, requests=rows)
        api = [f"{answers['url']}/first"]
        return Client(folder, KEY, api=api, state_dir=tmp_path, timeout=1)

    return with_keeper


@pytest.mark.parametrize("form", [LOAN, LOAN | {"side": "leave", "amount": "50%"}], ids=str)
def test_a_request_to_a_pool_completes_only_once_it_is_served(net, informed, form):
    client, _ = net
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


def test_leaving_waits_until_the_pools_debt_is_paid(net, informed, answers):
    client, _ = net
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


def test_a_wait_ends_if_no_keeper_reports_the_request(net, informed, answers, monkeypatch):
    client, _ = net
    intent = client.execute(plan(client, LOAN)[0])
    trader = informed()
    answers["first"] = None
    monkeypatch.setattr(pool_steps, "time", SimpleNamespace(monotonic=count(0, 50).__next__))
    trader.connection.timeout_s = 10**6
    ended = trader.execute(intent.id)
    assert (ended.state, "not confirmed" in ended.detail) == ("waiting", True)


def test_a_refused_loan_fails_with_its_reason_and_the_amount_that_is_served(net, folder, informed):
    client, _ = net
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


def test_previews_count_a_pending_loan(net):
    client, _ = net
    most = plan(client, ORDER | {"size": "max"})[1].size
    client.execute(plan(client, LOAN)[0])
    with pytest.raises(RefusedError, match=r"only \$500.00 of free dollars"):
        plan(client, LOAN)
    intent, order = plan(client, ORDER | {"size": "max"})
    assert (order.size, intent.cautions) == (pytest.approx(most / 4, rel=0.02), [])
    (caution,) = plan(client, ORDER | {"size": "2"})[0].cautions
    assert caution.startswith("A LOAN IS PENDING")


def test_a_withdrawal_is_refused_if_a_pending_loan_leaves_too_little_for_it(net):
    client, _ = net
    client.execute(plan(client, ORDER | {"size": "1"})[0])
    finalize(client, HUB, VENUE, OTHER_VENUE)
    amount = str(client.show().lendable_uusd * 2 // 3 // USD)
    withdrawal = {"form": "withdraw", "chain": str(HUB), "token": "USDC", "amount": amount}
    plan(client, withdrawal)
    client.execute(plan(client, LOAN | {"amount": str(int(amount) * 4 // 5)})[0])
    with pytest.raises(RefusedError, match="and a pending loan or withdrawal need"):
        plan(client, withdrawal)


def test_the_largest_order_is_served_and_is_reversed_in_one_intent(net):
    client, _ = net
    intent, order = plan(client, ORDER | {"size": "max"})
    with pytest.raises(RefusedError, match=f"more collateral.*or order at most {order.size / ETH}"):
        plan(client, ORDER | {"size": f"${order.notional_uusd * 1.3 / USD:.2f}"})
    assert (client.execute(intent).state, sizes(client)) == ("completed", {VENUE: order.size})
    reversal, after = plan(client, ORDER | {"side": "reverse", "size": "100%"})
    assert (after.size, after.fees_uusd) == (-2 * order.size, 2 * order.fees_uusd)
    assert (client.execute(reversal).state, sizes(client)) == ("completed", {VENUE: -order.size})
    assert client.show().health_ppm == pytest.approx(after.health_ppm, rel=0.01)


@pytest.fixture
def refusing(net, informed, monkeypatch):
    """Return a function that gives a client whose keeper finds too little for the next request."""
    client, keeper = net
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


def test_an_order_fails_once_its_collateral_no_longer_covers_the_credit(net, refusing):
    client, keeper = net

    def take_collateral():
        client.withdraw(1_900, chain=HUB, wait=False)
        keeper.skip_credits(VENUE)
        type(keeper).work(keeper)

    trader = refusing(take_collateral)
    trader.connection.timeout_s = 60
    intent = trader.execute(plan(trader, ORDER | {"size": "2"})[0])
    assert (intent.state, intent.steps[0].result["reason"]) == ("failed", "not_free")
    assert "they would serve $40.00" in intent.detail
