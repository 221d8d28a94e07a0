"""An account's statement at real venues, with keepers that are honest, old, absent or lying."""

import json
from dataclasses import replace

import msgspec
import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.contracts.records.positions import pool_account
from keeper.margin.cover import CoverLevel
from keeper.margin.engine import FUNDING_UNIT
from keeper.settings.parameters import Parameters
from keeper.snapshot.queries.objects import (
    AccountPool,
    AccountRequest,
    AwardCharge,
    FundingIndex,
    QueuePlace,
)
from keeper.snapshot.queries.outcomes import Refusal, RequestKind, RequestState
from keeper.trader import Client
from keeper.trader.account import newest as account_reads
from keeper.trader.account import unpaid_gains
from keeper.trader.account.statement import read_statement
from keeper.trader.page.forms import AnyForm
from tests.integration.trader.bitcoin_account import (
    BITCOIN,
    register_exit_key,
    with_bitcoin,
    with_bitcoin_cut,
)
from tests.integration.trader.keeper_answers import answers, sealed
from tests.integration.trader.venue_steps import ETH, finalize, net, publish, sizes
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, USD, VENUE
from tests.support.chains.trader_venues import client, folder, keeper

__all__ = ["answers", "client", "folder", "keeper", "net"]
pytestmark = pytest.mark.anvil


@pytest.fixture
def trader(client, folder, answers):
    """Return a function that gives a client with some keepers, for a final long of 4 ETH."""
    client.order("ETH-USD", 4, chain=VENUE)
    finalize(client, HUB, VENUE, OTHER_VENUE)

    def with_keepers(**named):
        answers.update(named)
        urls = [f"{answers['url']}/{name}" for name in named]
        return Client(folder, KEY, api=urls, state_dir=client.state_dir, timeout=60)

    return with_keepers


def protect(client, level, **options):
    return client.execute(client.plan_protection(level, duration=0, **options))


def stricter(client):
    founding = Parameters.decode(client.connection.spec.parameters)
    return replace(founding, margin=replace(founding.margin, leg_cost=900 * USD)).encode().hex()


@pytest.mark.parametrize("fault", ["debt", "margins", "cover"])
def test_show_previews_and_protection_see_what_two_keepers_see(client, keeper, trader, fault):
    publish(keeper, 3_500 if fault == "cover" else 3_000)
    changes = {
        "debt": {"debt": 1_000},
        "margins": {"parameters": stricter(client)},
        "cover": {"payable_ppm": 0},
    }
    answer, alone = sealed(client, **changes[fault]), client.show()
    informed = trader(first=answer, second=answer)
    state = informed.show()
    assert (state.unknown, set(alone.unknown)) == ({}, {"cover", "parameters", "debts", "requests"})
    assert state.health_ppm == state.keepers_health_ppm < alone.health_ppm * 0.6
    preview = informed.preview("ETH-USD", "0.0001", chain=VENUE, close=True)
    assert preview.health_ppm == pytest.approx(state.health_ppm, rel=0.001)
    level = f"{alone.health_ppm * 0.7 / USD:.2f}"
    assert protect(client, level, budget=5_000).detail.startswith("NOT CONFIRMED: unknown")
    assert client.show().balances == alone.balances
    assert protect(informed, level, budget=5_000).condition == "protected"
    assert informed.show().health_ppm > alone.health_ppm * 0.8


@pytest.mark.parametrize("honest", [0, 1, 2])
def test_one_lying_keeper_causes_no_sale(client, trader, honest):
    others = {f"honest{number}": sealed(client) for number in range(honest)}
    informed = trader(byzantine=sealed(client, debt=1_900), **others)
    ended = protect(informed, "1.5", reduce=True)
    assert sizes(client) == {VENUE: 4 * ETH}
    assert ("no second source confirms" in ended.detail) == (honest < 2)
    state = informed.show()
    assert ("confirmation" in state.unknown, state.health_ppm > 2 * USD) == (honest < 2, honest > 0)


@pytest.mark.parametrize(("lacking_uusd", "is_sold"), [(5_000, False), (15_000, True)])
def test_without_keepers_a_sale_allows_for_a_gain_below_the_smallest_transfer(
    trader, lacking_uusd, is_sold
):
    """The devnet's smallest transfer is one cent."""
    client = trader()
    state = client.show()
    level = (state.equity_uusd + lacking_uusd) / state.requirement_uusd
    ended = protect(client, f"{level:.6f}", reduce=True)
    assert (sizes(client) != {VENUE: 4 * ETH}) == is_sold
    assert ("with a small unpaid gain" in ended.detail) != is_sold


def test_the_allowance_for_a_gain_does_not_make_a_sale_too_small(net, trader, monkeypatch):
    monkeypatch.setattr(unpaid_gains, "smallest_transfer", lambda _: 1_000 * USD)
    client = trader()
    level = f"{2 * client.show().health_ppm / USD:.2f}"
    protect(client, level, reduce=True)
    assert client.show().health_ppm > float(level) * USD


@pytest.mark.parametrize("is_listed", [True, False])
def test_the_funding_at_a_stale_feed_comes_from_the_keepers_or_is_unknown(
    client, keeper, trader, is_listed
):
    for chain in (VENUE, OTHER_VENUE):
        client.connection.request(chain, "evm_increaseTime", 2 * 86_400)
    keeper.publish(OTHER_VENUE, 3_000)
    finalize(client, VENUE, OTHER_VENUE)
    answer = sealed(client)
    (position,) = (leg for leg in answer["legs"] if leg["size"] and leg["kind"] == "perp")
    index = position["funding"] + 25 * USD * FUNDING_UNIT // ETH
    if is_listed:
        answer["funding"] = [FundingIndex(VENUE, "ETH-USD", index).json()]
    state = trader(first=answer, second=answer).show()
    assert state.positions[0].funding_uusd == (-100 * USD if is_listed else 0)
    assert ("feed is stale" in state.unknown.get("debts", "")) != is_listed


@pytest.mark.parametrize("size", [4, 1])
def test_a_close_while_the_account_is_read_counts_with_its_result(trader, monkeypatch, size):
    client = trader()
    link, read_venue = client.connection, account_reads.read_venue
    earlier = {
        name: [read_venue(link, link.chain(VENUE), name, link.account)]
        for name in ("credit", "realised")
    }
    client.order("ETH-USD", size, chain=VENUE, close=True)
    closed = client.show()

    def read_across_the_fill(connection, chain, function, *args):
        if chain.id == VENUE and earlier.get(function):
            return earlier[function].pop()
        return read_venue(connection, chain, function, *args)

    monkeypatch.setattr(account_reads, "read_venue", read_across_the_fill)
    state = client.show()
    assert [held.size for held in state.positions] == ([] if size == 4 else [3 * ETH])
    assert state.equity_uusd == closed.equity_uusd


def test_a_keeper_that_lies_only_about_the_free_collateral_confirms_nothing(net, trader):
    honest = sealed(net[0])
    byzantine = honest | {
        "balances": [row | {"unreliable": 900 * USD} for row in honest["balances"]]
    }
    assert "disagree" in trader(byzantine=byzantine, honest=honest).show().unknown["confirmation"]
    state = trader(byzantine=byzantine, honest=honest, third=honest).show()
    assert (state.unknown, state.warnings) == ({}, ())


@pytest.mark.parametrize(("gain", "is_too_small"), [(2, True), (10, False)])
def test_show_names_a_gain_that_is_too_small_for_a_transfer(
    net, folder, answers, gain, is_too_small
):
    empty = Client(folder, KEY, index=1, state_dir=net[0].state_dir)
    founding = Parameters.decode(empty.connection.spec.parameters)
    parameters = replace(founding, clearing=replace(founding.clearing, transfer_minimum=10 * USD))
    answer = sealed(empty, parameters=parameters.encode().hex())
    next(row for row in answer["cut"] if row["chain"] == VENUE)["omitted_uusd"] = gain * USD
    answers.update(first=answer, second=answer)
    urls = [f"{answers['url']}/{name}" for name in ("first", "second")]
    state = Client(folder, KEY, index=1, api=urls, state_dir=empty.state_dir).show()
    assert state.unknown == {}
    assert (f"a gain of ${gain}.00 is unpaid" in " ".join(state.warnings)) == is_too_small


def planned_close(client):
    form = {
        "form": "trade",
        "market": "ETH-USD",
        "chain": str(VENUE),
        "side": "close",
        "size": "100%",
    }
    return msgspec.convert(form, AnyForm).plan(client)[0]


@pytest.mark.parametrize("honest", [0, 2])
def test_an_invented_sealed_position_holds_up_no_close_and_no_stop_loss(
    client, keeper, trader, honest
):
    client.order("ETH-USD", "0.5", chain=OTHER_VENUE)
    client.order("ETH-USD", "0.5", chain=OTHER_VENUE, close=True)
    finalize(client, HUB, VENUE, OTHER_VENUE)
    good, venue = sealed(client), client.connection.chain(OTHER_VENUE).contract("Perps")
    short = {"chain": OTHER_VENUE, "venue": "0x" + venue.hex(), "size": -400 * ETH}
    invented = good["legs"][-1] | short | {"quote_uusd": 1_200_000 * USD}
    named = {"first": good, "byzantine": good | {"legs": [*good["legs"], invented]}, "third": good}
    owner = trader(**(named if honest else {"byzantine": named["byzantine"]}))
    assert ("only by one keeper" in str(planned_close(owner).cautions)) == (not honest)
    plan = owner.plan_protection(stop=2_950, duration=0)
    publish(keeper, 2_900)
    assert (owner.execute(plan).state, sizes(client)) == ("completed", {})


def test_one_keeper_cannot_enlarge_a_sale(client, trader):
    state, founding = client.show(), Parameters.decode(client.connection.spec.parameters)
    costly = replace(founding, margin=replace(founding.margin, leg_cost=20_000 * USD))
    requirement = state.requirement_uusd + 20_000 * USD - founding.margin.leg_cost
    gain = (requirement * (state.health_ppm + 2_000) // USD - state.equity_uusd) // USD
    owner = trader(byzantine=sealed(client, debt=-gain, parameters=costly.encode().hex()))
    assert state.health_ppm < owner.show().health_ppm < state.health_ppm * 1.01
    protect(owner, f"{state.health_ppm * 1.03 / USD:.3f}", reduce=True)
    assert 3 * ETH < sizes(client)[VENUE] < 4 * ETH


def test_a_loss_that_is_paid_after_a_keepers_answer_counts_once(client, keeper, trader):
    publish(keeper, 2_750)
    answer, link = sealed(client), client.connection
    client.order("ETH-USD", 2, chain=VENUE, close=True)
    owner = trader(first=answer, second=answer)
    before, loss = owner.show(), -read_statement(owner.connection).recent_result(VENUE)
    hub = link.chain(HUB)
    keeper.transfer(HUB, pool_account(link.spec, VENUE), hub.tokens[0].address, loss)
    assert owner.show().equity_uusd == pytest.approx(before.equity_uusd, rel=0.01)


def test_an_account_without_an_exit_key_is_protected_on_a_network_with_bitcoin(
    client, keeper, trader
):
    client.withdraw(10, chain=HUB)
    publish(keeper, 2_700)
    owner = with_bitcoin(trader())
    assert owner.show().positions[0].liquidation_price_e8
    protect(owner, "1.5", reduce=True)
    assert 0 < sizes(client)[VENUE] < 4 * ETH
    register_exit_key(client)
    assert "coins" in owner.show().unknown


def test_a_hedge_gets_a_warning_and_rounds_although_nothing_confirms_its_coins(
    client, keeper, trader
):
    client.deposit(500, chain=HUB)
    client.order("ETH-USD", 4, chain=OTHER_VENUE, short=True)
    register_exit_key(client)
    publish(keeper, 11_000)
    finalize(client, HUB, VENUE, OTHER_VENUE)
    for named in ({}, {"only": with_bitcoin_cut(sealed(client))}):
        owner = with_bitcoin(trader(**named))
        assert "liquidate the other side (only by" in str(planned_close(owner).cautions)
        assert [step.action for step in owner.plan_position("ETH-USD", 0).steps] == ["unwind"]


def test_bitcoin_secures_a_position_and_nothing_is_reduced_while_it_is_unknown(
    client, keeper, trader
):
    publish(keeper, 2_520)
    register_exit_key(client)
    answer = with_bitcoin_cut(sealed(client))
    answer["legs"].append(answer["legs"][0] | {"chain": BITCOIN, "size": 50_000 * USD})
    for count, state in enumerate(("failed", "failed", "completed")):
        owner = with_bitcoin(trader(**dict.fromkeys(("first", "second")[:count], answer)))
        ended, shown = protect(owner, "1.5", reduce=True), owner.show()
        assert (ended.state, sizes(client)) == (state, {VENUE: 4 * ETH})
        assert any("NOTHING IS REDUCED" in note for note in ended.notes) == (count < 2)
        assert ("coins" in shown.unknown, len(shown.coins)) == (not count, min(1, count))
        assert (
            shown.keepers_health_ppm or 0
        ) > 10 * USD or "bitcoin" in shown.keepers_health_unknown
        assert "keepers can liquidate this account now" not in shown.warnings


def test_a_second_keeper_confirms_a_reduction_that_the_chains_would_not_cause(client, trader):
    answer = sealed(client, debt=1_200)
    protect(trader(first=answer, second=answer), "1.5", reduce=True)
    assert 0 < sizes(client)[VENUE] < 4 * ETH


def test_a_keeper_gives_debts_covers_and_places(client, keeper, trader, folder):
    publish(keeper, 3_100)
    pool = AccountPool(VENUE, CoverLevel.INSOLVENT, -1, 250_000, 300 * USD, 225 * USD)
    place = QueuePlace(VENUE, "ETH-USD", 3, 7, 9 * USD, on_larger_side=True)
    more = {"pools": [pool.json()], "deleveraging": [place.json()], "warnings": ["it is short"]}
    informed = trader(only=sealed(client, debt=100, payable_ppm=250_000, **more))
    state = informed.show()
    assert client.show().equity_uusd - state.equity_uusd == pytest.approx(325 * USD, abs=USD)
    assert set(state.unknown) == {"confirmation"}
    show = f"trade account show {client.address} --network {folder} --api {informed.api[0]}".split()
    text, raw = (CliRunner().invoke(app, show + option).stdout for option in ([], ["--json"]))
    assert ("3 of 7" in text, "it is short" in text) == (True, True)
    assert json.loads(raw)["deleveraging"] == [place.json()]


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ({"reason": "of_a_later_release"}, Refusal.UNKNOWN),
        ({"reason": "blocked", "blocked_until": 9}, Refusal.BLOCKED),
    ],
)
def test_a_blocked_withdrawal_and_an_unknown_code_have_a_reason(client, trader, keys, reason):
    vault = "0x" + client.connection.chain(HUB).vault.hex()
    row = AccountRequest(
        RequestKind.WITHDRAW, HUB, 1, USD, RequestState.WAITING, token="USDC", vault=vault
    )
    (request,) = trader(only=sealed(client, requests=[row.json() | keys])).show().requests
    assert request.reason is reason
    assert reason.text in request.cause


def test_an_unusable_answer_is_named_and_changes_no_figure(client, trader):
    good, alone = sealed(client, debt=500), client.show()
    assert "--api URL" in alone.cover_unknown
    founding = Parameters.decode(client.connection.spec.parameters)
    assets = tuple(replace(asset, decimals=asset.decimals + 1) for asset in founding.margin.assets)
    rescaled = replace(founding, margin=replace(founding.margin, assets=assets))
    leg = good["legs"][0]
    for answer, cause in (
        (None, "HTTP 404"),
        (good | {"time": 0}, "s old"),
        (good | {"time": "x"}, "Expected"),
        (good | {"network": "0x00"}, "another network"),
        (good | {"parameters": "00"}, "do not decode"),
        (good | {"parameters": rescaled.encode().hex()}, "decimals"),
        (good | {"cut": [row | {"hash": "0x" + "11" * 32} for row in good["cut"]]}, "its block"),
        (good | {"cut": [row | {"number": 10**9} for row in good["cut"]]}, "its block"),
        (good | {"cut": []}, "no final block"),
        (good | {"legs": [leg | {"size": -1}]}, "impossible"),
        (good | {"legs": [leg | {"market": "DOGE"}]}, "no parameters"),
        (good | {"legs": [leg | {"chain": 7}]}, "no parameters"),
    ):
        state = trader(only=answer).show()
        assert (cause in state.cover_unknown, state.equity_uusd) == (True, alone.equity_uusd), cause


def test_requests_above_the_cut_count_and_keepers_must_agree_on_their_end(client, trader):
    refused = AccountRequest(
        RequestKind.LEND, VENUE, 3, 900 * USD, RequestState.REFUSED, Refusal.NOT_FREE, 200 * USD
    )
    answer = sealed(client, requests=[refused.json()])
    informed = trader(first=answer, second=answer)
    before = informed.show()
    assert before.requests == (refused,)
    assert 0 < before.lendable_uusd < before.free_collateral_uusd
    client.withdraw(150, chain=HUB, wait=False)
    state = informed.show()
    assert before.free_collateral_uusd - state.free_collateral_uusd == pytest.approx(
        150 * USD, rel=0.02
    )
    assert (state.requests[-1].kind, state.requests[-1].reason) == ("withdraw", "not_final")
    assert state.balances[0].withdrawable == pytest.approx(
        before.balances[0].withdrawable, rel=0.001
    )
    served = answer | {"requests": [refused.json() | {"state": "served"}]}
    assert trader(first=served, second=answer).show().requests[0].state == "unknown"
    assert trader(first=served, second=answer, third=answer).show().requests[0] == refused


def test_a_preview_names_the_expected_charge_that_lowers_its_health(client, trader):
    award = AwardCharge(VENUE, "ETH-USD", 4 * ETH, 4 * ETH, 400 * USD, is_counted=False)
    answer = sealed(client)
    client.order("ETH-USD", 1, chain=VENUE, close=True)
    plain, charged = (
        trader(first=one, second=one).preview("ETH-USD", "0.1", chain=VENUE)
        for one in (answer, answer | {"charges": [award.json()]})
    )
    assert charged.health_ppm < plain.health_ppm
    assert "expected to charge $100.00" in charged.warning
    assert "charge" not in plain.warning
