"""Exact cases of the confirmed deposits that back credit. Each chain allows 1,000 dollars."""

from dataclasses import replace

import pytest

from keeper.contracts.records.perps import (
    CREDIT_REQUESTED_TOPIC,
    POSITION_TOPIC,
    CreditRequest,
)
from keeper.contracts.records.vault import DEPOSITED_TOPIC
from keeper.snapshot.reports import advances as advance_rules
from keeper.snapshot.reports.advances import next_advances, with_advances
from keeper.snapshot.reports.facts import (
    AgreedReports,
    DepositAdvance,
    Fact,
    FactKind,
    Unfinalized,
)
from tests.support.models.clearing import (
    E8,
    ETH,
    INSURANCE,
    USD,
    USDC,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    NOW,
    PARAMETERS,
    balance,
    context,
    log,
    padded,
    priced,
    tuned,
)

ALLOWANCE = 1_000 * USD
ALLOWED = tuned(
    "margin",
    chains=tuple(
        replace(terms, confirmations=2, allowance=ALLOWANCE) for terms in PARAMETERS.margin.chains
    ),
)


def key(number=1, chain=A, token="USDC", kind=FactKind.CONFIRMED):
    return kind, chain, padded(number), address(chain, "Vault"), address(chain, token)


def advance(dollars, **changes):
    return replace(DepositAdvance(dollars * USD, E8, NOW, ALLOWANCE, 0), **changes)


def final(amount):
    return log(A, "Vault", (DEPOSITED_TOPIC, 1, address(A, "USDC")), amount)


def after(levels, *logs, before=None, doubted=None, asking=(1, 2, 3), fund=9_000 * USD, **view):
    inputs = context(balance(INSURANCE, fund), *logs, parameters=ALLOWED, **view)
    agreed = AgreedReports(
        {name: Fact(level) for name, level in levels.items()}, doubted or {}, before or {}
    )
    return next_advances(
        inputs, agreed, [CreditRequest(B, b"", padded(number), 1, 1) for number in asking]
    )


@pytest.mark.parametrize(
    ("level", "logs", "options", "dollars"),
    [
        (100 * USD - 1, [], {}, 0),
        (100 * USD, [], {}, 100),
        (ALLOWANCE + 1, [], {}, 1_000),
        (5_000 * USD, [final(300 * USD)], {}, 1_300),
        (399 * USD, [final(300 * USD)], {}, 0),
        (ALLOWANCE, [], {"fund": 600 * USD + 1}, 300),
        (ALLOWANCE, [], {"fund": 0}, 0),
        (ALLOWANCE, [], {"asking": ()}, 0),
        (ALLOWANCE, [log(B, "Perps", (CREDIT_REQUESTED_TOPIC, 1), USD, 1)], {"asking": ()}, 1_000),
        (ALLOWANCE, [], {"doubted": {key(): NOW}}, 0),
        (ALLOWANCE, [], {"prices": priced(stale=USDC)}, 0),
        (399 * USD, [], {"before": {key(): advance(300)}}, 300),
        (400 * USD, [], {"before": {key(): advance(300)}}, 400),
        (5_000 * USD, [], {"before": {key(): advance(300)}}, 1_000),
    ],
)
def test_an_advance_rises_by_at_least_100_within_the_allowance_and_half_of_insurance(
    level, logs, options, dollars
):
    levels = {key(0): ALLOWANCE, key(kind=FactKind.DEPOSITS): ALLOWANCE, key(): level}
    assert after(levels, *logs, **options) == ({key(): advance(dollars)} if dollars else {})


@pytest.mark.parametrize(
    ("before", "places", "dollars"),
    [
        ({}, 3, [700, 300, 600]),
        ({key(): advance(200)}, 3, [700, 300, 600]),
        ({key(): advance(200, lost=450 * USD)}, 3, [200, 550, 600]),
        ({key(): advance(200)}, 1, [700]),
    ],
)
def test_three_deposits_of_700_share_their_chains_allowance_and_1600_of_insurance(
    monkeypatch, before, places, dollars
):
    monkeypatch.setattr(advance_rules, "MAX_CONFIRMED", places)
    found = after(
        dict.fromkeys([key(), key(2), key(3, B)], 700 * USD), before=before, fund=3_200 * USD
    )
    assert [entry.level for entry in found.values()] == [amount * USD for amount in dollars]


@pytest.mark.parametrize(("earlier", "price"), [(1_000, 2_000), (3_000, 3_000)])
def test_an_advance_of_ether_uses_the_higher_of_its_prices(earlier, price):
    ether = key(token="WETH")
    found = after({ether: 10**18}, before={ether: advance(0, level=10**17, price_e8=earlier * E8)})
    assert found == {ether: advance(0, level=1_000 * 10**18 // price, price_e8=price * E8)}


@pytest.mark.parametrize(
    ("seen", "logs", "now", "lost"),
    [
        (300, [], NOW + 1, [0]),
        (301, [], NOW + 1, [0]),
        (299, [], NOW, [0]),
        (299, [], NOW - 1, [0]),
        (299, [], NOW + 1, [300 * USD]),
        (0, [balance(padded(1), 1)], NOW, [0]),
        (0, [log(B, "Perps", (POSITION_TOPIC, 1, ETH), 0, -1, 0)], NOW, [300 * USD]),
        (0, [final(300 * USD - 1)], NOW + 1, [1]),
        (0, [final(300 * USD)], NOW + 1, []),
        (0, [final(301 * USD)], NOW + 1, []),
    ],
)
def test_a_vanished_deposit_is_lost_once_the_cut_passes_it_or_its_account_owes(
    seen, logs, now, lost
):
    found = after({key(): seen * USD}, *logs, before={key(): advance(300, allowance=1)}, now=now)
    assert list(found.values()) == [advance(300, lost=amount) for amount in lost]


@pytest.mark.parametrize("change", [-1, 0, 1])
def test_a_loss_keeps_its_share_until_the_allowance_changes(change):
    before = {key(): advance(300, lost=1, allowance=ALLOWANCE + change)}
    assert after({}, before=before) == ({} if change else before)


@pytest.mark.parametrize(
    ("seen", "settled", "sizes", "vanished"),
    [
        (300, 70, [230], False),
        (301, 70, [230], False),
        (299, 70, [], True),
        (0, 300, [], False),
        (0, 301, [], False),
    ],
)
def test_an_advance_of_300_counts_while_it_is_seen_and_not_final(seen, settled, sizes, vanished):
    advances = dict.fromkeys([key(), key(2)], advance(0, level=300))
    found = with_advances(context(final(settled)), Unfinalized({key(): Fact(seen)}), advances)
    assert [leg.size for leg in found.advanced.get(padded(1), ())] == sizes
    assert sorted(found.vanished) == [padded(1)] * vanished + [padded(2)]
