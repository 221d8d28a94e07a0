"""A seeded slice of the campaign, and controls that show that it finds defects."""

import pytest

from tests.support.campaign import ATTACKS, LEAVE_S, Campaign
from tests.support.campaign_chains import HOUR
from tests.support.campaign_invariants import Violation


@pytest.mark.parametrize("seed", [1, 2])
def test_every_invariant_holds_under_all_attacks(seed: int) -> None:
    run = Campaign(seed, attacks=ATTACKS)
    run.play(75)
    run.thief.steal(0, "ann")
    run.play(75)
    assert all(run.counts[name] for name in ("Release", "forged", "coin payments"))


def buy_seats(run):
    for _ in range(5):
        run.attackers.bond(0, "ann")
        run.let_pass(72 * HOUR)
        for _ in range(8):
            run.let_pass(HOUR)
        run.invariants.after_moves()


def dust_a_debtor(run):
    run.attackers.dusting_until = run.now + 24 * HOUR
    run.attackers.gamble(0, "ann")
    run.let_pass(HOUR // 2)
    run.let_pass(8 * HOUR)


def rotate_during_payments(run):
    for _ in range(3):
        run.thief.steal(0, "ann")
        for _ in range(8):
            run.coins.move(0, "ann")
            run.let_pass(HOUR // 2)


@pytest.mark.parametrize(
    ("attack", "invariant"),
    [(buy_seats, "seats"), (dust_a_debtor, "debt"), (rotate_during_payments, "ownership")],
)
def test_an_attack_violates_its_invariant_under_rule_set_1_only(attack, invariant) -> None:
    attack(Campaign(1, attacks=["coins"]))
    with pytest.raises(Violation, match=f"^{invariant}"):
        attack(Campaign(1, rule_set=1, attacks=["coins"]))


def test_control_a_vault_that_releases_too_much_is_found() -> None:
    run = Campaign(1)
    run.chains[0].out += [(run.now, 10**15)]
    with pytest.raises(Violation, match=r"^theft"):
        run.invariants.after_moves()


def test_control_a_lender_who_is_not_answered_is_found() -> None:
    run = Campaign(1)
    run.lenders.leaving[0, "ida"] = run.now
    run.now += LEAVE_S
    run.lenders.check()
    run.now += 1
    with pytest.raises(Violation, match="to leave a house"):
        run.lenders.check()
