"""Requests, fills and cancellations of standby orders, at real Aave and Morpho Blue."""

import pytest

from keeper.common.formulas.standby import request_amount
from keeper.contracts import encode_call, standby
from keeper.contracts.records.events import unsigned
from keeper.contracts.standby import FILL_GAS, REQUEST_LIFE_S, StandbyProgress
from keeper.devnet.contract_harness import MAX_UINT
from tests.support.contracts import NETWORK
from tests.support.guard.order_chain import ADMIN, BYSTANDER, HOSTILE, KEEPER, OWNER, STRANGER
from tests.support.guard.standby import StandbyChain, refused
from tests.support.protocols.lending import ETHER, USD

pytestmark = pytest.mark.npm

VENUES = pytest.mark.parametrize("venue", ["aave", "morpho"])
MARKET = "(address,address,address,address,uint256)"


@pytest.fixture
def chain(deployment):
    return StandbyChain(deployment)


def pause_pool(chain, paused=True):
    chain.send(ADMIN, "configurator", "setReservePause(address,bool)", chain.at["usdc"], paused)


def repay_all(chain, venue):
    chain.send(OWNER, "usdc", "approve(address,uint256)", chain.at[venue], MAX_UINT)
    if venue == "aave":
        args = (chain.at["usdc"], MAX_UINT, 2, chain.owner)
        chain.send(OWNER, "aave", "repay(address,uint256,uint256,address)", *args)
    else:
        place = (chain.deployment.market_id, chain.owner)
        shares = chain.read("morpho", "position(bytes32,address)", *place, word=1)
        args = (chain.deployment.market, 0, shares, chain.owner, b"")
        chain.send(OWNER, "morpho", f"repay({MARKET},uint256,uint256,address,bytes)", *args)


def fake_market(chain, hook=bytes(20)):
    venue = chain.env.deploy_source("market", HOSTILE / "FakeMarket.vy", chain.at["usdc"], hook)
    chain.at["fake"] = venue
    return chain.terms("fake", market=b"\1" * 32)


@VENUES
def test_one_transaction_restores_the_target_and_a_second_finds_the_loan_healthy(chain, venue):
    terms, before = chain.terms(venue), chain.balance("usdc", KEEPER)
    loan = chain.run(standby.loan_data(terms))
    health, debt, whole_debt = (unsigned(loan, at) for at in range(3))
    assert (debt, health / 1e18) == (chain.position(venue)[1], pytest.approx(chain.health(venue)))
    given = chain.fill(terms)
    limits = {"minimum": terms.minimum, "unspent": terms.budget}
    assert given == request_amount(debt, whole_debt, health, 13 * 10**17, **limits)
    assert chain.health(venue) == pytest.approx(1.3)
    assert chain.balance("usdc", KEEPER) == before - given
    assert chain.balance("usdc", "standby") == 0
    assert chain.read("usdc", "allowance(address,address)", chain.contract, terms.venue) == 0
    total = given + terms.fee(given)
    assert chain.progress(terms) == StandbyProgress(chain.env.now, filled=given, total=total)
    with refused("healthy"):
        chain.fill(terms, sender=STRANGER)


def test_the_events_carry_the_state(chain):
    terms = chain.terms()
    data = standby.fill_data(terms, 1_000 * USD, chain.keeper)
    _, logs = chain.env.send(chain.contract, data, chain.keeper)
    last = {topics[0]: (topics[1], data) for at, topics, data in logs if at == chain.contract}
    order = terms.id(NETWORK)
    assert last[standby.UPDATED_TOPIC] == (order, chain.progress(terms).encode(terms.until))
    words = (1_003 * USD, 1_000 * USD, terms.until)
    assert last[standby.FILLED_TOPIC] == (order, b"".join(n.to_bytes(32, "big") for n in words))
    assert int.from_bytes(chain.run(standby.requests_data()), "big") == 1


def test_a_request_counts_all_debts_and_is_capped_by_that_in_its_token(chain):
    chain.set_price(2_500)
    chain.send(ADMIN, "usdt", "mint(address,uint256)", chain.accounts[ADMIN], 10**5 * USD)
    chain.send(ADMIN, "usdt", "approve(address,uint256)", chain.at["aave"], MAX_UINT)
    args = (chain.at["usdt"], 10**5 * USD, chain.accounts[ADMIN], 0)
    chain.send(ADMIN, "aave", "supply(address,uint256,address,uint16)", *args)
    args = (chain.at["usdt"], 5_000 * USD, 2, 0, chain.owner)
    chain.send(OWNER, "aave", "borrow(address,uint256,uint256,uint16,address)", *args)
    chain.set_price(1_850)
    needed = 105_000 - 70 * 1_850 * 0.83 / 1.3
    assert chain.request(chain.terms()) == pytest.approx(needed * USD)
    small = chain.terms(debt_token=chain.at["usdt"])
    chain.send(ADMIN, "usdt", "mint(address,uint256)", chain.keeper, 10**5 * USD)
    assert chain.fill(small) == pytest.approx(5_000 * USD)
    with refused("no debt"):  # the loan is still below the trigger
        chain.fill(small)


def test_fills_never_exceed_the_budget(chain):
    terms = chain.terms(budget=2_000 * USD)
    assert chain.fill(terms) == 2_000 * USD
    with refused("budget spent"):
        chain.fill(terms)


def test_a_partial_fill_is_not_dust_and_leaves_none(chain):
    terms = chain.terms()
    wanted = chain.request(terms)
    with refused("request open"):
        chain.request(terms)
    with refused("amount too small"):
        chain.fill(terms, terms.minimum - 1, STRANGER)
    assert chain.fill(terms, wanted - 1, STRANGER) == wanted - terms.minimum
    with refused("amount too small"):
        chain.fill(terms, terms.minimum - 1)
    assert chain.fill(terms) == terms.minimum
    assert chain.progress(terms).total <= wanted + terms.fee(wanted)


@VENUES
@pytest.mark.parametrize("move", ["recover", "repay", "repay and blocklist", "crash"])
def test_nothing_that_follows_a_request_makes_its_fill_fail(chain, venue, move):
    terms = chain.terms(venue)
    wanted = chain.request(terms)
    chain.set_price({"recover": 3_000, "crash": 1_000}.get(move, chain.price))
    if "repay" in move:
        repay_all(chain, venue)
    if "blocklist" in move:
        chain.send(ADMIN, "usdc", "blacklist(address)", chain.owner)
    debt, wallet = chain.position(venue)[1], chain.balance("usdc")
    assert chain.fill(terms, gas=FILL_GAS) == wanted
    repaid, received = debt - chain.position(venue)[1], chain.balance("usdc") - wallet
    progress = chain.progress(terms)
    expected = {"recover": (wanted, 0, 0), "repay": (0, wanted, 0)}.get(move, (0, 0, wanted))
    assert (repaid, received, progress.held) == pytest.approx(expected, abs=2)
    assert progress.last_miss(terms, terms.final_at) == 0


def test_a_venue_that_uses_up_the_gas_cannot_make_a_fill_fail(chain):
    terms = fake_market(chain)
    wanted = chain.request(terms)
    assert chain.fill(terms, gas=FILL_GAS) == wanted == chain.progress(terms).held


def test_a_hostile_venue_gets_only_the_fill_and_cannot_reenter(chain):
    honest, terms = chain.terms(), fake_market(chain, chain.at["puppet"])
    ended = chain.terms(until=chain.env.now + 1)
    escape = standby.escape_data(chain.lock(ended))  # it would close the lock without its payout
    chain.env.mine(1, ended.escape_at - chain.env.now)
    again = (standby.fill_data(terms, MAX_UINT, chain.owner), standby.request_data(honest), escape)
    step = encode_call("Standby", "repay_step", terms.id(NETWORK), terms.struct())
    chain.teach(2, [(chain.contract, data, False) for data in (*again, step)])
    given = chain.fill(terms)
    assert chain.balance("usdc", "fake") == given == chain.progress(terms).filled
    assert chain.balance("usdc", "standby") == chain.locked(ended).remaining
    assert not chain.locked(ended).closed
    assert chain.progress(honest) == StandbyProgress()
    for data in (step, encode_call("Standby", "pay_step", ended.id(NETWORK), chain.owner)):
        with refused("not this contract"):
            chain.run(data)


@VENUES
def test_a_filler_cannot_bypass_the_debt_with_little_gas(chain, venue):
    terms = chain.terms(venue)
    chain.request(terms)
    assert chain.least_gas(standby.fill_data(terms, MAX_UINT, chain.keeper), KEEPER) < 600_000
    assert chain.health(venue) == pytest.approx(1.3)


def test_a_paused_pool_costs_one_fill_which_repays_once_the_pause_ends(chain):
    terms = chain.terms()
    pause_pool(chain)
    given = chain.fill(terms, gas=FILL_GAS)
    assert chain.progress(terms).held == given == chain.balance("usdc", "standby")
    for _ in range(2):
        with refused(None):
            chain.fill(terms)
        chain.env.mine(1, REQUEST_LIFE_S + 1)
    pause_pool(chain, False)
    assert chain.request(terms) == 0
    assert chain.health("aave") == pytest.approx(1.3, abs=0.001)
    assert (chain.progress(terms).filled, chain.balance("usdc", "standby")) == (given, 0)


def test_a_cancellation_sends_the_held_tokens_to_the_borrower(chain):
    terms = chain.terms(borrower=chain.accounts[BYSTANDER])
    pause_pool(chain)
    given, before = chain.fill(terms), chain.balance("usdc", BYSTANDER)
    chain.send(ADMIN, "usdc", "pause()")
    chain.cancel(terms)
    assert chain.progress(terms).held == given
    chain.send(ADMIN, "usdc", "unpause()")
    chain.cancel(terms, BYSTANDER)
    assert chain.balance("usdc", BYSTANDER) == before + given


@VENUES
def test_no_request_is_made_that_could_not_be_filled_or_would_not_help(chain, venue):
    terms = chain.terms(venue)
    chain.send(ADMIN, "usdc", "pause()")
    with refused("token refused"):
        chain.request(terms)
    chain.send(ADMIN, "usdc", "unpause()")
    chain.set_price(1_000)
    with refused("insolvent"):
        chain.request(terms)
    with refused("wrong chain"):
        chain.request(chain.terms(venue, loan_chain=1))
    with refused("token is not listed"):
        chain.request(chain.terms(venue, debt_token=chain.at["weth"], penalty=ETHER))


@pytest.mark.parametrize("end", ["fill", "cancel", "nothing", "next request"])
@pytest.mark.parametrize("late", [False, True])
def test_a_miss_is_a_request_that_is_open_after_its_window(chain, end, late):
    terms, at = chain.terms(), chain.env.now
    chain.request(terms)
    chain.fill(terms, terms.minimum, STRANGER)
    chain.env.mine(1, terms.window + late)
    if end == "fill":
        chain.fill(terms)
    elif end == "cancel":
        chain.cancel(terms)
    elif end == "next request":
        chain.env.mine(1, REQUEST_LIFE_S - terms.window - 1)
        assert chain.progress(terms).open_amount(chain.env.now) > 0
        chain.env.mine(1, 2)
        assert chain.progress(terms).open_amount(chain.env.now) == 0
        chain.fill(terms)
    missed = late or end == "next request"
    assert chain.progress(terms).last_miss(terms, chain.env.now) == (at if missed else 0)


def test_no_fill_follows_a_cancellation_or_the_end(chain):
    cancelled, ending = chain.terms(), chain.terms("morpho", until=chain.env.now + 1)
    for terms in (cancelled, ending):
        chain.request(terms)
        with refused("not the owner"):
            chain.cancel(terms, STRANGER)
    chain.cancel(cancelled)
    assert chain.progress(cancelled).is_final(cancelled, chain.env.now)
    with refused("ended"):
        chain.fill(cancelled)
    chain.env.mine(1, REQUEST_LIFE_S)
    assert not chain.progress(ending).is_final(ending, chain.env.now)
    chain.fill(ending, ending.minimum)  # the last request outlives `until`
    chain.env.mine(1, 2)
    assert chain.progress(ending).is_final(ending, chain.env.now)
    with refused("ended"):
        chain.fill(ending)
    chain.cancel(ending, STRANGER)


def test_held_parts_of_a_fill_stay_apart_from_the_lock_and_reach_the_loan(chain):
    terms, debt = chain.terms(), chain.position("aave")[1]
    chain.lock(terms)
    pause_pool(chain)
    fills = {who: chain.fill(terms, 999 * USD + 333, who, FILL_GAS) for who in (KEEPER, STRANGER)}
    chain.env.mine(1, REQUEST_LIFE_S + 1)
    for who, given in fills.items():
        chain.claim(terms, given + terms.fee(given), payee=who)
    chain.withdraw(terms, chain.progress(terms).total)
    assert chain.balance("usdc", "standby") == chain.progress(terms).held == sum(fills.values())
    pause_pool(chain, False)
    chain.request(terms)
    assert chain.balance("usdc", "standby") == 0
    assert debt - chain.position("aave")[1] == pytest.approx(sum(fills.values()), abs=USD)
