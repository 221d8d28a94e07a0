"""Locks, claims and withdrawals of standby orders, with real USDC and a real ERC-4626 vault."""

from dataclasses import replace

import pytest

from keeper.common.units import symbol
from keeper.contracts import standby
from keeper.contracts.leaves import STANDBY_CLAIM, STANDBY_WITHDRAWAL
from keeper.contracts.standby import Lock
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.settings.rules import RULE_SET
from tests.support.contracts import NETWORK, keep_root
from tests.support.guard.order_chain import ADMIN, CHAIN, DAY, HOSTILE, KEEPER, OWNER, STRANGER
from tests.support.guard.standby import StandbyChain, refused
from tests.support.protocols.lending import USD


@pytest.fixture
def chain(deployment):
    return StandbyChain(deployment)


def fake_shares(chain):
    """Return terms whose lock holds 60,000 shares of a vault that anyone controls."""
    chain.at["fake"] = chain.env.deploy_source("vault", HOSTILE / "FakeVault.vy", chain.at["usdc"])
    chain.send(OWNER, "fake", "mint(address,uint256)", chain.owner, 60_000 * USD)
    terms = chain.terms(token="fake")
    chain.lock(terms)
    return terms


@pytest.mark.parametrize("token", ["usdc", "vault"])
def test_a_lock_covers_the_budget_the_fees_and_the_premiums(chain, token):
    terms, now = chain.terms(token=token), chain.env.now
    value = amount = terms.required_value(now)
    if terms.holds_shares:
        amount = chain.read("vault", "previewWithdraw(uint256)", value)
    with refused("lock too small"):
        chain.lock(terms, amount - 1)
    _, logs = chain.env.send(chain.contract, standby.lock_data(terms, amount), chain.owner)
    ((_, topics, data),) = (log for log in logs if log[0] == chain.contract)
    assert topics[:2] == (standby.LOCKED_TOPIC, terms.id(NETWORK))
    assert Lock.decode(data) == Lock(terms, amount, value, terms.limit(now), now)
    assert Lock.decode(data).encode() == data


def test_the_contract_and_its_bindings_refuse_the_same_terms(chain):
    now = chain.env.now
    edges = [
        ("minimum", 500 * USD, -1),
        ("minimum", 50_000 * USD, 1),
        ("below_ppm", 1_000_001, -1),
        ("target_ppm", 1_120_001, -1),
        ("target_ppm", standby.MAX_TARGET_PPM, 1),
        ("fee_ppm", standby.MAX_FEE_PPM, 1),
        ("penalty", standby.MAX_AMOUNT - 1, 1),
        ("window", standby.MIN_WINDOW_S, -1),
        ("window", standby.MAX_WINDOW_S, 1),
        ("until", now + 1, -1),
        ("until", now + standby.MAX_LIFETIME_S, 1),
    ]
    for number, (name, value, step) in enumerate(edges):
        terms = chain.terms(salt=bytes([number]) * 32, **{name: value})
        beyond = replace(terms, **{name: value + step})
        assert (terms.fault(now), bool(beyond.fault(now))) == ("", True), name
        chain.lock(terms)
        with refused(None):
            chain.lock(beyond)


def test_only_the_owner_locks_a_listed_asset_and_only_once(chain):
    terms, weth = chain.terms(), chain.at["weth"]
    with refused("not the owner"):
        chain.run(standby.lock_data(terms, 60_000 * USD), STRANGER)
    for reason, changes in {
        "wrong chain": {"funding_chain": 1},
        "token is not listed": {"token": weth, "asset": weth},
        "not shares of the asset": {"token": chain.at["vault"], "asset": chain.at["usdt"]},
        "minimum too small": {"minimum": USD - 1, "budget": USD},
    }.items():
        with refused(reason):
            chain.lock(replace(terms, **changes))
    chain.send(ADMIN, "usdt", "behave(uint256,address)", 1, bytes(20))
    with refused("token takes a fee"):
        chain.lock(chain.terms(token="usdt", asset=chain.at["usdt"]))
    chain.lock(terms)
    chain.withdraw(terms, 0)
    with refused("locked before"):
        chain.lock(terms)


def test_terms_fit_a_network_only_with_one_asset_on_both_chains(chain):
    terms, standby_contract = chain.terms(loan_chain=2), (("Standby", chain.contract),)
    usdc = Token(symbol("USDC"), terms.asset, 6)

    def fits(token, contracts=standby_contract):
        chains = (ChainSpec(2, contracts, (token,)), ChainSpec(CHAIN, standby_contract, (usdc,)))
        return terms.fits(NetworkSpec(NETWORK, 0, 1, CHAIN, chains, rule_set=RULE_SET))

    assert fits(usdc)
    assert not fits(usdc, ())
    for change in ({"decimals": 18}, {"asset": symbol("WBTC")}, {"address": bytes(20)}):
        assert not fits(replace(usdc, **change))


def test_claims_pay_each_increase_once_and_stay_within_the_limit(chain):
    terms, before = chain.terms(), chain.balance("usdc", KEEPER)
    chain.lock(terms)
    chain.claim(terms, 1_000 * USD, 5 * USD)
    chain.claim(terms, 0, 8 * USD)
    for fills, premiums in ((1_000 * USD, 8 * USD), (999 * USD, 0)):
        with refused("claimed already"):
            chain.claim(terms, fills, premiums)
    assert chain.balance("usdc", KEEPER) == before + 1_008 * USD
    rest = terms.limit(chain.env.now) - 1_008 * USD
    with refused("above the limit"):
        chain.claim(terms, rest + 1, payee=STRANGER)
    chain.claim(terms, rest, payee=STRANGER)


def test_a_seal_alone_cannot_reach_a_lock(chain):
    terms = chain.terms()
    order = chain.lock(terms)
    for kind, fields in ((STANDBY_CLAIM, (chain.keeper, 1, 0)), (STANDBY_WITHDRAWAL, (0,))):
        with chain.env.reverts("seal: needs votes"):
            chain.decide(kind, order, *fields, votes=False)
        leaf = kind.leaf(*chain.env.place("Standby"), order, *fields)
        sealed = chain.env.seal(leaf)
        unvoted = (*sealed.seal[:3], 0, 0, 0)
        with chain.env.reverts("snapshots: unknown root"):
            chain.env.call("Standby", kind.call, unvoted, sealed.proof(leaf), order, *fields)
    with refused("invalid Merkle proof"):
        chain.decide(replace(STANDBY_WITHDRAWAL, name="Other"), order, 0)


def test_the_owner_gets_the_rest_only_after_the_claims(chain):
    terms, before = chain.terms(), chain.balance("usdc")
    chain.lock(terms)
    with refused("claims are open"):
        chain.withdraw(terms, 700 * USD)
    chain.claim(terms, 700 * USD)
    chain.withdraw(terms, 700 * USD)
    assert (chain.balance("usdc"), chain.balance("usdc", "standby")) == (before - 700 * USD, 0)
    with refused("not locked"):
        chain.claim(terms, 800 * USD)


def test_the_owner_escapes_without_the_committee(chain):
    terms, before = chain.terms(), chain.balance("usdc")
    escape = standby.escape_data(chain.lock(terms))
    chain.env.mine(1, terms.escape_at - chain.env.now - 1)
    with refused("delay not over"):
        chain.run(escape)
    chain.env.mine()
    assert chain.least_gas(escape) < 200_000
    assert chain.balance("usdc") == before
    with refused("not locked"):
        chain.run(escape)


def test_the_yield_of_shares_goes_to_the_owner(chain):
    terms = chain.terms(token="vault", until=chain.env.now + 300 * DAY)
    chain.lock(terms)
    chain.env.mine(1, 290 * DAY)
    chain.claim(terms, 10_000 * USD)
    chain.pay(terms)
    shares = chain.balance("vault", KEEPER)
    assert shares < 10_000 * USD - 2
    assert 0 <= 10_000 * USD - chain.read("vault", "convertToAssets(uint256)", shares) <= 2


def test_a_low_share_price_takes_a_bounded_part_and_leaves_enough_for_all(chain):
    terms = fake_shares(chain)
    chain.send(KEEPER, "fake", "behave(uint256,bool)", 1, False)
    chain.claim(terms, 9_000 * USD)
    chain.pay(terms)
    assert 0 <= 10_000 * USD - chain.balance("fake", KEEPER) <= 1
    rest = chain.locked(terms).limit - 9_000 * USD
    chain.claim(terms, rest, payee=STRANGER)
    chain.pay(terms, STRANGER)
    assert chain.balance("fake", STRANGER) >= rest


@pytest.mark.parametrize("fault", [(0, False), (10**6, True)], ids=["reverts", "uses up the gas"])
def test_a_failing_vault_costs_a_decision_no_gas_and_changes_no_price(chain, fault):
    terms = fake_shares(chain)
    chain.send(OWNER, "fake", "behave(uint256,bool)", *fault)
    chain.claim(terms, 9_000 * USD, gas=200_000)
    chain.withdraw(terms, 9_000 * USD, gas=200_000)
    assert (chain.locked(terms).unpaid, chain.locked(terms).closed) == (9_000 * USD, True)
    chain.send(OWNER, "fake", "behave(uint256,bool)", 10**6, False)
    for who in (OWNER, KEEPER, KEEPER, OWNER):
        chain.pay(terms, who)
    assert [chain.balance("fake", who) for who in (KEEPER, OWNER)] == [9_000 * USD, 51_000 * USD]


def test_the_shares_that_are_kept_for_a_keeper_are_not_the_owners_rest(chain):
    terms = fake_shares(chain)
    chain.claim(terms, 9_000 * USD)
    chain.withdraw(terms, 9_000 * USD)
    assert chain.locked(terms).is_rest_unpaid
    # The keeper needs fewer shares than were kept, so its payout leaves a second rest.
    for who, is_unpaid in ((OWNER, False), (KEEPER, True), (OWNER, False)):
        chain.pay(terms, who)
        assert chain.locked(terms).is_rest_unpaid is is_unpaid


def test_a_blocklisted_payee_does_not_hold_up_the_owner_and_is_paid_later(chain):
    terms, before = chain.terms(), chain.balance("usdc", KEEPER)
    pay = standby.pay_data(chain.lock(terms), chain.keeper)
    chain.send(ADMIN, "usdc", "blacklist(address)", chain.keeper)
    chain.claim(terms, 700 * USD)
    chain.withdraw(terms, 700 * USD)
    assert chain.balance("usdc", "standby") == 700 * USD
    with refused("token refused"):
        chain.run(pay)
    chain.send(ADMIN, "usdc", "unBlacklist(address)", chain.keeper)
    chain.run(pay)
    assert chain.balance("usdc", KEEPER) == before + 700 * USD


@pytest.mark.parametrize("price_ppm", [1, 899_999, 1_000_003, 7_777_777])
def test_unpaid_claims_of_several_payees_outlast_an_escape_at_any_price(chain, price_ppm):
    terms = fake_shares(chain)
    order, limit = terms.id(NETWORK), chain.locked(terms).limit
    dues = {KEEPER: limit // 3, STRANGER: 1, OWNER: 7, ADMIN: limit - limit // 3 - 8}
    chain.send(OWNER, "fake", "behave(uint256,bool)", 0, False)
    for payee, due in dues.items():
        chain.claim(terms, due, payee=payee)
    chain.env.mine(1, terms.escape_at - chain.env.now)
    chain.run(standby.escape_data(order))
    chain.send(OWNER, "fake", "behave(uint256,bool)", price_ppm, False)
    for payee in (OWNER, *dues, *dues):
        chain.pay(terms, payee)
    for payee in (KEEPER, STRANGER, ADMIN):
        shares = dues[payee] * 10**6 // max(price_ppm, standby.SHARE_FLOOR_PPM)
        assert 0 <= shares - chain.balance("fake", payee) <= 1
    assert (chain.locked(terms).remaining, chain.balance("fake", "standby")) == (0, 0)


def test_votes_for_another_network_chain_or_contract_reach_no_lock(chain):
    order = chain.lock(chain.terms())
    network, epoch, chain_id, contract = chain.env.place("Standby")
    for place in (
        (bytes(32), epoch, chain_id, contract),
        (network, epoch + 1, chain_id, contract),
        (network, epoch, chain_id + 1, contract),
        (network, epoch, chain_id, chain.owner),
    ):
        for kind, fields in ((STANDBY_CLAIM, (chain.keeper, 1, 0)), (STANDBY_WITHDRAWAL, (0,))):
            leaf = kind.leaf(*place, order, *fields)
            sealed = keep_root(chain.env, chain.env.seal(leaf))
            with refused("invalid Merkle proof"):
                chain.env.call(
                    "Standby", kind.call, sealed.seal, sealed.proof(leaf), order, *fields
                )
