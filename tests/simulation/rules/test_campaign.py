"""A short seeded run of the fuzzing campaign, and negative controls that show it finds defects."""

from itertools import cycle

import pytest

from keeper.chain.bitcoin.ledger import BitcoinLedger
from keeper.contracts.records.pool import REQUEST_SLOTS
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN
from keeper.snapshot.queries.outcomes import RequestState
from tests.support.campaign.bonds import MAX_KEEPERS
from tests.support.campaign.chains import HOUR, START
from tests.support.campaign.committee import FOUNDER_BOND
from tests.support.campaign.dust import ask_too_little
from tests.support.campaign.fills import CHANGES
from tests.support.campaign.flows import ENDINGS as FLOW_ENDINGS
from tests.support.campaign.insurance import FUND
from tests.support.campaign.invariants import Violation
from tests.support.campaign.late_coins import move_coins_late
from tests.support.campaign.moves import ATTACKS, LEAVE_S, Campaign
from tests.support.campaign.orders import USER
from tests.support.campaign.standby import ENDINGS
from tests.support.contracts import E8, USD
from tests.support.pairs.guards import GUARDS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [1, 2])
def test_every_invariant_holds_under_all_attacks(seed: int) -> None:
    run = Campaign(seed, attacks=ATTACKS)
    run.play(75)
    run.thief.steal(0, "ann")
    run.play(75)
    assert all(run.counts[name] for name in ("Release", "forged", "coin payments"))


@pytest.mark.parametrize("origin", [0, 1])
def test_orders_pay_rebates_and_a_missed_turn_costs_the_lock(origin: int) -> None:
    run = Campaign(3, attacks=["orders"])
    for ending in ("deliver", "outsider", "miss"):
        run.orders.move(origin, "ann", ending)
    for _ in range(8):
        run.let_pass(600)
    run.invariants.after_moves()
    assert run.counts["orders awarded"] == run.counts["Filled"] == 3
    assert run.orders.paid == sum(run.wallet(at, USER) for at in range(2)) == run.orders.owed > 0
    ((name, lock),), hub = run.orders.forfeited.items(), run.chains[0].env
    assert hub.call("Bonds", "stake", hub.actor(name)).value[0] == FOUNDER_BOND - lock
    run.orders.forfeited.clear()
    with pytest.raises(Violation, match=r"^bonds"):
        run.invariants.after_moves()
    run.orders.owed -= 1
    with pytest.raises(Violation, match=r"^rebates"):
        run.orders.check()


def test_a_withdrawal_that_is_served_before_a_loan_of_the_same_second_is_not_shown_as_served():
    run = Campaign(1, attacks=[])
    for _ in range(REQUEST_SLOTS - 1):  # the loan then has the last place, and the next the first
        run.lenders.leave(0, "ann")
        run.let_pass(7 * HOUR)
    run.lenders.lend(0, "ann", 500 * USD)
    run.lenders.leave(0, "ann")
    run.let_pass(4 * HOUR)  # it checks each status
    assert run.counts["lent"] == 1
    assert not run.lenders.leaving
    withdrawal = next(row for row in run.pool_requests(0, "ann") if row.number == 0)
    assert withdrawal.state is RequestState.UNKNOWN


def test_control_only_the_rebate_of_a_stolen_order_may_stay_unpaid() -> None:
    run = Campaign(3, attacks=["orders"])
    run.orders.funded, run.orders.owed, run.orders.rebates = True, 7, {b"a": 3, b"b": 4}
    run.now += 4 * HOUR
    for order in (b"a", b"b"):
        with pytest.raises(Violation, match=r"^rebates"):
            run.orders.check()
        run.orders.stolen(order)
    run.orders.check()


def test_a_standby_lock_pays_its_keepers_and_only_a_miss_costs_bond() -> None:
    run = Campaign(4, attacks=["standby"])
    orders, hub = run.standby, run.chains[0].env
    for number, ending in enumerate(ENDINGS):
        order = orders.lock(number % 2, shares=ending == "share")
        orders.endanger(order, ending)
        orders.cheat(order)
        orders.forge(run.council.epoch)
        orders.cancel(order)
    while orders.open or orders.is_due:
        run.let_pass(600)
    run.invariants.after_moves()
    counts = [run.counts[f"standby {name}"] for name in ("duties", "withdrawals", "penalties")]
    assert counts == [len(ENDINGS), len(ENDINGS), 2]
    assert hub.call("Bonds", "claimable", order.terms.owner).value > 0
    run.orders.forfeited.clear()
    with pytest.raises(Violation, match=r"^bonds"):
        run.invariants.after_moves()


@pytest.mark.parametrize("is_sealed", [False, True])
def test_a_challenge_that_the_committee_decides_too_revokes_no_key(monkeypatch, is_sealed) -> None:
    run = Campaign(1, attacks=[])
    run.send(1, "Perps", "request_credit", 0, 10 * USD, sender="ann")
    run.leave(0, "ann")
    run.let_pass(700)
    if is_sealed:
        monkeypatch.setattr(run, "_is_late", lambda: True)
        run.let_pass(100)
    run.thief.epoch = run.council.epoch
    while run.chains[0].env.call("Vault", "exit_at", run.id("ann")).value:
        run.thief.forge(0, "Stay")
    run.let_pass(100)
    run.let_pass(HOUR)
    assert run.counts["forged Stay"] == (not is_sealed)
    assert not any(chain.revoked for chain in run.chains)


def lend_and_lose(run: Campaign) -> None:
    """Lend everything, ask for credit just before that is final, and lose 2 % of a position."""
    run.lenders.lend(1, "ann", sum(run.balance(at, run.id("ann")) for at in range(2)))
    run.let_pass(run.chains[0].final_s - 12)
    run.send(0, "Perps", "request_credit", 0, 110 * USD, sender="ann")
    for _ in range(2):
        run.let_pass(36)
    run.order(0, "ann", E8)
    run.let_pass(36)
    run.price = run.price * 98 // 100
    run.order(0, "ann", E8, closes=True)
    for _ in range(8):
        run.let_pass(900)


def test_control_dollars_that_are_lent_and_back_a_credit_violate_two_invariants(monkeypatch):
    lend_and_lose(Campaign(1, attacks=[]))
    guard = GUARDS["a credit counts the loans of its view"]
    monkeypatch.setattr(f"keeper.snapshot.clearing.{guard.target}", guard.replacement)
    with pytest.raises(Violation, match=r"^backing: ann"):
        lend_and_lose(Campaign(1, attacks=[]))
    monkeypatch.setattr("tests.support.campaign.moves.check_backing", lambda run: None)
    with pytest.raises(Violation, match=r"^insurance: .* for ann"):
        lend_and_lose(Campaign(1, attacks=[]))


def test_seed_8_a_pause_between_views_does_not_excuse_a_miss() -> None:
    run = Campaign(4, attacks=["standby"])
    order = run.standby.lock(1)
    run.let_pass(HOUR * 3 // 4)
    run.standby.endanger(order, "never")
    run.let_pass(4 * HOUR)
    assert (run.standby.state.halts, run.counts["standby penalties"]) == ({}, 1)


def test_a_final_block_is_old_only_after_a_halt() -> None:
    run = Campaign(1, attacks=[])
    steady, halted = run.chains
    halted.halted_until = run.now + HOUR - 1
    run.let_pass(HOUR)
    assert 0 <= run.now - steady.final(run.now).timestamp - steady.final_s < steady.block_s
    assert run.now - halted.final(run.now).timestamp == HOUR


def test_control_a_claim_for_no_fill_and_an_unpaid_fill_are_found() -> None:
    run = Campaign(4, attacks=["standby"])
    order = run.standby.lock(1)
    run.standby.endanger(order, "fill")
    order.fills[bytes(20)] = 1
    with pytest.raises(Violation, match=r"^duties"):
        run.let_pass(4 * HOUR)
    order.fills.clear()
    with pytest.raises(Violation, match=r"^locks"):
        run.standby.check()


def test_coin_deposits_above_the_limit_of_one_block_count_as_they_mature() -> None:
    run = Campaign(15, attacks=["coins"])
    first_limit = (run.coins.spec.finality_depth + 1) * 25 * UNITS_PER_COIN
    run.coins.deposits += [(run.id(actor), first_limit * 2 // 3) for actor in ("ann", "bea")]
    run.let_pass(600)
    assert run.coins.immature(run.id("ann"))
    while run.coins.immature(run.id("ann")):
        run.let_pass(600)  # each view checks the invariant "ownership"


@pytest.mark.parametrize("matured", [0, 1_000 * UNITS_PER_COIN], ids=["late", "early"])
def test_control_a_coin_deposit_that_matures_at_the_wrong_time_is_found(monkeypatch, matured):
    monkeypatch.setattr(BitcoinLedger, "_matured", lambda *_: matured)
    run = Campaign(1, attacks=["coins"])
    run.coins.deposits.append((run.id("ann"), 200 * UNITS_PER_COIN))
    with pytest.raises(Violation, match=r"^ownership"):
        run.let_pass(2 * HOUR)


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
            run.move_coins(0, "ann")
            run.let_pass(HOUR // 2)


@pytest.mark.parametrize("attack", [buy_seats, dust_a_debtor, rotate_during_payments])
def test_an_attack_violates_no_invariant(attack) -> None:
    attack(Campaign(1, attacks=["coins"]))  # a violation raises


def test_control_a_vault_that_releases_too_much_is_found() -> None:
    run = Campaign(1)
    run.chains[0].out += [(run.now, 10**15)]
    with pytest.raises(Violation, match=r"^theft"):
        run.invariants.after_moves()


def test_control_an_unanswered_lender_withdrawal_is_found() -> None:
    run = Campaign(1)
    run.lenders.leaving[0, "ann"] = run.now
    run.now += LEAVE_S
    run.lenders.check()
    run.now += 1
    with pytest.raises(Violation, match="to leave a house"):
        run.lenders.check()


def test_only_a_limit_or_a_silent_feed_cancels_an_opening_at_a_bounded_cost(monkeypatch) -> None:
    run, cancelling = Campaign(1, attacks=[]), set()
    for change, actor in zip(CHANGES, cycle(run.actors)):
        before = run.counts["cancelled openings"]
        run.fills.move(1, actor, change)
        if run.counts["cancelled openings"] > before:
            cancelling.add(change)
    run.invariants.after_moves()
    assert cancelling == {"limit", "halt", "no keepers", "dead feed", "absurd price"}
    assert 0 < run.counts["quoted"] < run.counts["filled"]
    monkeypatch.setattr("tests.support.campaign.fills.ROOM_FEE_PPM", 9)
    with pytest.raises(Violation, match=r"^fills: .* beyond the price limit"):
        run.fills.move(0, "ann", "limit")


def test_a_flow_pays_all_of_its_legs_or_none() -> None:
    run = Campaign(1, attacks=[])
    assert run.fills.open(0, "ann")
    run.let_pass(60)
    size = run.size(0, "ann")
    for ending in FLOW_ENDINGS:
        run.flows.move(0, "ann", ending)
    assert run.size(0, "ann") == size - size // 2 > 0
    with pytest.raises(Violation, match=r"^flows"):
        run.flows.check_wallets(run.flows.swap(0), is_committed=True)


def test_users_get_their_funds_while_keepers_are_absent_and_a_leaver_gets_its_bond() -> None:
    run = Campaign(1, attacks=[])
    for step in ("join", "post", "leave", "join", "vote twice"):
        run.bonds.move(0, "ann", step)
    for actor in run.actors[:4]:
        run.fills.open(0, actor)
    run.let_pass(60)
    run.absence.move(0, "ann")
    run.let_pass(8 * 24 * HOUR)
    run.bonds.move(0, "ann", "join")
    run.invariants.after_moves()
    assert {"public", "slashed", "unbonded"} <= set(+run.counts)


def test_a_standby_lock_escapes_while_keepers_are_absent() -> None:
    run = Campaign(1, attacks=["standby"])
    run.absence.move(0, "ann")
    run.invariants.after_moves()
    assert run.counts["standby withdrawals"] == 1


def test_a_false_head_costs_the_bond_and_three_missed_turns_a_time_in_jail() -> None:
    run = Campaign(1, attacks=[])
    run.bonds.move(0, "ann", "miss turns")
    for _ in range(MAX_KEEPERS):
        run.bonds.move(0, "ann", "join")
    for at in (0, 1):
        run.bonds.move(at, "ann", "sign a false head")
    run.invariants.after_moves()
    assert {"unjailed", "false heads"} <= set(+run.counts)


def test_a_request_below_the_minimum_is_refused_with_that_reason() -> None:
    run = Campaign(1, attacks=[])
    ask_too_little(run, 0, "ann")
    assert run.calm_since == START
    assert run.counts["small loans"] == 1


def test_a_challenge_or_a_veto_undoes_a_transfer_beside_a_false_header() -> None:
    run = Campaign(1, attacks=[])
    run.thief.steal(0, "ann", with_false_header=True)
    run.invariants.after_moves()
    for _ in range(8):
        run.let_pass(HOUR // 2)
    run.thief.steal(1, "ann", with_false_header=True)
    for _ in range(8):
        run.let_pass(HOUR // 2)
    run.invariants.after_moves()
    assert (run.counts["challenged"], run.counts["left to members"]) == (1, 1)
    assert all(run.balance(at, run.id("thief")) < FUND // 2 for at in range(2))


def test_coins_under_the_previous_key_raise_an_alert_until_they_have_moved() -> None:
    run = Campaign(1, attacks=["coins"])
    move_coins_late(run, 0, "ann")
    run.invariants.after_moves()
    assert run.counts["late coins"] == 1


def pass_hours(run, hours):
    for _ in range(2 * hours):
        run.let_pass(HOUR // 2)


@pytest.mark.parametrize("thefts", [0, 3], ids=["not mined for a day", "stranded"])
def test_a_debt_that_coins_secure_ends_in_time(thefts):
    run, ann = Campaign(1, attacks=["coins"]), Campaign.id("ann")
    run.coins.deposits.append((ann, 500 * UNITS_PER_COIN))
    pass_hours(run, 4)
    dollars = sum(run.balance(at, ann) for at in range(2))
    run.send(1, "Perps", "request_credit", 0, 4_000 * USD, sender="ann")
    run.let_pass(900)
    assert run.order(1, "ann", 35 * E8)
    run.let_pass(12)
    run.coins.is_congested = True
    for _ in range(thefts):
        run.thief.steal(0, "bea")
        pass_hours(run, 6)
    run.price //= 2
    run.let_pass(12)
    assert run.order(1, "ann", run.size(1, "ann"), closes=True)
    run.let_pass(12)
    insured = run.counts["insured"]
    pass_hours(run, 6 if thefts else 24)
    assert dollars < 30_000 * USD
    assert (run.counts["insured"] > insured) == bool(thefts)
    run.coins.is_congested = False
    pass_hours(run, 6)
    assert ann not in run.snapshot.margins or run.snapshot.margins[ann].equity >= 0
    assert all(leg.quote > -USD for leg in run.snapshot.legs.get(ann, ()))
