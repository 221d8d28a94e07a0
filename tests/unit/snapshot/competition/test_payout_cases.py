"""Exact rewards and gas refunds, in µUSD. The smallest transfer is 10,000."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.chain.index.observation import ObservationBody
from keeper.common.formulas.rewards import pool_shares
from keeper.common.storage.codec import Codec
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.snapshot.competition.payout import PayoutRule
from keeper.snapshot.competition.payout_state import PayoutState, refunds_owed
from keeper.snapshot.competition.track_records import TrackRecord
from keeper.snapshot.decisions import AttachedObservation, Decision
from keeper.snapshot.forgery import Forgery
from tests.support.models.auction_cases import (
    ACCOUNTS,
    MEMBERS,
    NETWORK,
    NOW,
    OWNER,
    RUNNER_UP,
    VIEW,
    WINNER,
    C,
    award_of,
    changed,
    changed_chain,
    task_of,
    usd,
    view_of,
    with_event,
    with_execution,
)
from tests.support.models.clearing import USDC, WETH, A, B, address

CODEC = Codec[PayoutState](PayoutState)
PRUNING = replace(NETWORK, chains=tuple(replace(spec, folds=True) for spec in NETWORK.chains))


def funded(pool, balances, **fields):
    context = view_of(**fields)
    for chain, amount in balances.items():
        topics = system_account(NETWORK, pool), address(chain, "USDC")
        context = with_event(
            context, chain, "Vault.Balance(bytes32,address,uint256)", topics, amount
        )
    return context


def pay(context, **fields):
    """Return the next state, and each transfer as (amount, nonce)."""
    state, decisions = PayoutRule().derive(context, PayoutState(**{"epoch": 1, **fields}).encode())
    return CODEC.decode(state), [decision.fields[3:5] for decision in decisions]


def present(*indices):
    return tuple(
        AttachedObservation(index, MEMBERS[index], ObservationBody(VIEW)) for index in indices
    )


@pytest.mark.parametrize(
    ("balances", "paid"),
    [
        ({A: 100_000}, [66_666, 33_333]),
        ({A: 30_000, C: 60_000}, [20_000, 10_000, 40_000, 20_000]),
        ({A: 29_999}, [19_999]),
        ({A: 14_999}, []),
    ],
)
def test_each_vault_pays_members_by_their_views_rounded_down(balances, paid):
    context = funded(SystemAccount.COMMITTEE, balances)
    state, transfers = pay(context, views={MEMBERS[0]: 2, MEMBERS[1]: 1}, nonce=7)
    assert transfers == [(amount, nonce) for nonce, amount in enumerate(paid, 7)]
    counts = tuple(state.views.get(member, 0) for member in MEMBERS)
    assert (counts, state.nonce) == ((0,) * 4 if paid else (2, 1, 0, 0), 7 + len(paid))


@pytest.mark.parametrize(("tick", "transfers"), [(119, []), (120, [(50_000, 0)])])
def test_the_first_payout_follows_a_whole_period(tick, transfers):
    assert (
        pay(funded(SystemAccount.COMMITTEE, {A: 50_000}, tick=tick, observed=present(0)))[1]
        == transfers
    )


@pytest.mark.parametrize("payer", list(SystemAccount))
def test_only_a_pools_own_transfers_in_flight_reduce_its_payout(payer):
    fields = system_account(NETWORK, payer), OWNER, address(B, "USDC"), 30_000, 0, NOW
    sent = Decision("Transfer", B, address(B, "Vault"), b"", b"", fields)
    context = funded(SystemAccount.COMMITTEE, {B: 50_000}, outstanding=(sent,), observed=present(0))
    assert pay(context)[1] == [(20_000 if payer is SystemAccount.COMMITTEE else 50_000, 0)]


@pytest.mark.parametrize(
    ("refunded", "balances", "paid", "owed"),
    [
        (0, {}, [], 90_000),
        (0, {A: 10**6}, [90_000], 0),
        (20_000, {A: 30_000}, [30_000], 40_000),
        (20_000, {A: 30_000, B: 10**6}, [30_000, 40_000], 0),
        (95_000, {A: 10**6}, [], 0),
    ],
)
def test_gas_is_refunded_once_as_far_as_the_vaults_can_pay(refunded, balances, paid, owed):
    records = {WINNER: TrackRecord(gas=90_000), RUNNER_UP: TrackRecord()}
    earlier = ((WINNER, refunded),) if refunded else ()
    state, transfers = pay(
        funded(SystemAccount.PROTOCOL, balances),
        track_records=records,
        refunded=earlier,
    )
    assert [amount for amount, _ in transfers] == paid
    assert (refunds_owed(state, WINNER), refunds_owed(PayoutState(), WINNER)) == (owed, 0)


def test_the_whole_consistency_pool_is_paid_by_executions_times_success_rate():
    records = {WINNER: TrackRecord(3, 1), RUNNER_UP: TrackRecord(1)}  # 2.25 and 1
    _, transfers = pay(funded(SystemAccount.CONSISTENCY, {A: usd(13)}), track_records=records)
    assert transfers == [(usd(9), 0), (usd(4), 1)]


@pytest.mark.parametrize(
    ("rank", "bonus", "record"),
    [
        (0, 901, TrackRecord(904, 3, 69)),  # 100 wei are 33 µUSD, and saving doubles that
        (0, 41, TrackRecord(44, 3, 44)),
        (0, usd(200_000), TrackRecord(usd(100_000) + 3, 3, 69)),
        (1, 901, TrackRecord(3, 904, 3)),
    ],
)
def test_an_award_adds_to_its_winners_record(rank, bonus, record):
    network = replace(NETWORK, chains=(NETWORK.chain(A), replace(NETWORK.chain(B), folds=True)))
    context = view_of(network=network)
    context = with_execution(context, award_of(task_of(1)), rank, bonus=bonus, spent=100)
    assert pay(context, track_records={WINNER: TrackRecord(3, 3, 3)})[0].track_records == {
        WINNER: record
    }


@pytest.mark.parametrize(
    ("kind", "chain", "first", "refunds"),
    [
        ("Transfer", B, 1, {1: 700}),
        ("Attestation", B, 6, {3: 700}),  # member 2 is absent
        ("StandbyClaim", B, 3, {3: 50}),
        ("Award", B, 1, {}),
        ("StandbyClaim", A, 1, {}),
        ("Transfer", 99, 1, {}),
    ],
)
def test_the_first_present_member_is_refunded_for_relaying(kind, chain, first, refunds):
    parameters = changed_chain(B, changed_chain(C, transaction_cost=50), transaction_cost=700)
    decision = Decision(kind, chain, b"", b"", first.to_bytes(4) + bytes(28), ())
    state, _ = pay(view_of(parameters=parameters, executed=(decision,), observed=present(0, 1, 3)))
    assert state.track_records == {
        MEMBERS[index]: TrackRecord(0, 0, gas) for index, gas in refunds.items()
    }


def test_a_keeper_without_weight_has_no_share():
    assert pool_shares(10, dict(zip(MEMBERS, (2, 1, 0, -1), strict=True))) == {
        WINNER: 6,
        RUNNER_UP: 3,
    }


def test_one_view_makes_at_most_48_transfers_and_the_other_refunds_stay_owed():
    records = {account[:20]: TrackRecord(gas=10_000) for account in ACCOUNTS[:50]}
    state, _ = pay(funded(SystemAccount.PROTOCOL, {A: usd(1)}), track_records=records)
    owed = sorted(refunds_owed(state, keeper) for keeper in records)
    assert owed == [0] * 48 + [10_000] * 2


@pytest.mark.parametrize(
    ("token", "held", "paid"), [("USDC", 50_001, 50_001), ("WETH", 10**18 - 1, 10**18 - 1)]
)
def test_each_settlement_asset_is_paid_whole_while_the_other_is_empty(token, held, paid):
    parameters = changed("clearing", settlement_assets=(USDC, WETH))
    context = view_of(parameters=parameters, observed=present(0))
    topics = system_account(NETWORK, SystemAccount.COMMITTEE), address(A, token)
    context = with_event(context, A, "Vault.Balance(bytes32,address,uint256)", topics, held)
    assert pay(context)[1] == [(paid, 0)]


@pytest.mark.parametrize(("contract", "executed"), [("Awards", 70), ("Vault", 970)])
def test_a_forged_award_discards_only_the_executions_of_its_chain(contract, executed):
    forgery = Forgery((SimpleNamespace(chain=A, contract=address(A, contract)),))
    context = view_of(network=PRUNING, forgery=forgery)
    for chain, bonus in ((A, 900), (B, 70)):
        context = with_execution(context, award_of(task_of(1, chain)), bonus=bonus)
    assert pay(context)[0].track_records == {WINNER: TrackRecord(executed, 0, 0)}


def test_a_no_show_without_an_execution_has_the_smallest_weight():
    event = "Awards.NoShow(bytes32,address,uint256)"
    context = with_event(view_of(network=PRUNING), B, event, [b"task", WINNER], 900)
    assert pay(context)[0].track_records == {WINNER: TrackRecord(0, 1, 0)}
