"""A vault that is a breaker's guard enforces its rate limits on releases, and counts all flows.

Each rejected release has a control that passes: without a limit, within it, or without the guard.
"""

import random
from dataclasses import replace
from typing import Any

import pytest

from keeper.margin.rate_limits import NetOutflow
from keeper.settings.parameters import Parameters
from tests.contracts import vault_calls
from tests.contracts.vault_calls import balance, release
from tests.support.chains.breaker_votes import govern
from tests.support.contracts import (
    BREAKER_STEPS,
    HAND_OVER,
    NEVER,
    USD,
    ContractEnv,
    Reverted,
    account_id,
    fund,
)
from tests.support.models.token_bucket import NotTaken, TokenBucket

CAPACITY, RATE = 50_000 * USD, 10 * USD
WINDOW, RETAINED, BEGIN = 600, 700_000, 1_000 * USD
BIG = 100_000 * USD


@pytest.fixture
def guarded(env: ContractEnv) -> ContractEnv:
    """A bound vault that is a guard; a trader holds 100,000 dollars; no limit is set."""
    env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS)
    env.call("Vault", "bind", env.at["Breaker"], sender="deployer")
    govern(env, "set_guard", env.at["Vault"], True)
    fund(env, "trader", 100_000 * USD)
    return env


def loosen(env: ContractEnv, change: str, *args: object) -> None:
    """Announce a loosening and wait for it."""
    govern(env, "announce", env.call("Breaker", change, *args).value)
    env.mine(1, BREAKER_STEPS[1])


def scope(env: ContractEnv) -> bytes:
    return env.at["DevToken"].rjust(32, b"\0")


def limit_lane(env: ContractEnv, capacity: int = CAPACITY) -> None:
    govern(env, "set_lane", scope(env), False, capacity, RATE)


def limit_outflow(env: ContractEnv, begin: int = BEGIN) -> None:
    vault_balance = env.call("DevToken", "balanceOf", env.at["Vault"]).value
    govern(env, "set_outflow", scope(env), WINDOW, RETAINED, begin, vault_balance)


def available(env: ContractEnv) -> int:
    return int(env.call("Breaker", "available", scope(env), False).value)


def recorded_balance(env: ContractEnv) -> int:
    """Return the balance that the breaker has recorded."""
    (state,) = env.call("Breaker", "outflows", scope(env)).values
    return int(state[5])


def request(env: ContractEnv, who: str, amount: int) -> dict[str, Any]:
    return vault_calls.request(env, who, amount) | {"expiry": NEVER}


def withdraw(env: ContractEnv, amount: int, who: str = "trader") -> None:
    release(env, request(env, who, amount))


def exit_vault(env: ContractEnv, who: str) -> None:
    env.call("Vault", "start_exit", 0, sender=who)
    env.mine(200)
    env.call("Vault", "exit", 0, env.at["DevToken"], env.actor("payee"), sender=who)


@pytest.mark.usefixtures("py_evm")
def test_without_limits_everything_passes_in_one_call(guarded: ContractEnv) -> None:
    served = release(guarded, request(guarded, "trader", 90_000 * USD))
    calls = [to for to, _ in served.inner]
    assert calls.count(guarded.at["Breaker"]) == 1
    assert recorded_balance(guarded) == 0
    fund(guarded, "trader", 5)
    assert recorded_balance(guarded) == 0
    exit_vault(guarded, "trader")


@pytest.mark.slow
def test_an_empty_bucket_refuses_a_release_until_it_has_filled(guarded: ContractEnv) -> None:
    limit_lane(guarded)
    withdraw(guarded, CAPACITY)
    before = available(guarded)
    fields = request(guarded, "trader", 1_000 * USD)
    assert before == 0
    with guarded.reverts("breaker: rate limit exceeded"):
        release(guarded, fields)
    guarded.mine(1, 99)
    with guarded.reverts("breaker: rate limit exceeded"):
        release(guarded, fields)
    assert balance(guarded, "trader") == 50_000 * USD
    guarded.mine(1, 1)
    release(guarded, fields)
    assert available(guarded) == 0
    fund(guarded, "trader", CAPACITY)
    with guarded.reverts("breaker: above the lane's capacity"):
        withdraw(guarded, CAPACITY + 1)


@pytest.mark.slow
def test_only_a_vault_that_is_a_guard_is_rate_limited(guarded: ContractEnv) -> None:
    limit_lane(guarded, 11 * USD)
    limit_outflow(guarded)
    fields = request(guarded, "trader", 90_000 * USD)
    with guarded.reverts("breaker: above the lane's capacity"):
        release(guarded, fields)
    loosen(guarded, "guard_change", guarded.at["Vault"], False)
    govern(guarded, "set_guard", guarded.at["Vault"], False)
    release(guarded, fields)
    assert recorded_balance(guarded) == 100_000 * USD


def test_another_tokens_limits_do_not_matter(guarded: ContractEnv) -> None:
    other = guarded.actor("another token").rjust(32, b"\0")
    govern(guarded, "set_lane", other, False, 11 * USD, RATE)
    govern(guarded, "set_outflow", other, WINDOW, 10**6, 0, USD)
    withdraw(guarded, 90_000 * USD)


@pytest.mark.slow
def test_the_net_outflow_limit_rejects_a_release_that_leaves_too_little(
    guarded: ContractEnv,
) -> None:
    limit_outflow(guarded)
    withdraw(guarded, 20_000 * USD)
    fields = request(guarded, "trader", 10_000 * USD + 1)
    with guarded.reverts("breaker: too much outflow"):
        release(guarded, fields)
    withdraw(guarded, 10_000 * USD)
    assert recorded_balance(guarded) == 70_000 * USD
    with guarded.reverts("breaker: too much outflow"):
        withdraw(guarded, 1)
    fund(guarded, "another", 6)
    withdraw(guarded, 6)
    guarded.mine(1, WINDOW)
    withdraw(guarded, 21_000 * USD)


def test_a_window_that_starts_below_the_threshold_has_no_limit(guarded: ContractEnv) -> None:
    limit_outflow(guarded, begin=100_000 * USD + 1)
    withdraw(guarded, 90_000 * USD)


@pytest.mark.slow
def test_a_trip_by_another_guard_blocks_all_releases_until_the_window_ends(
    guarded: ContractEnv,
) -> None:
    limit_outflow(guarded)
    loosen(guarded, "guard_change", guarded.actor("bridge"), True)
    govern(guarded, "set_guard", guarded.actor("bridge"), True)
    tried = guarded.call("Breaker", "outflow", scope(guarded), 40_000 * USD, sender="bridge")
    assert tried.value is False
    fields = request(guarded, "trader", 1)
    with guarded.reverts("breaker: outflow tripped"):
        release(guarded, fields)
    fund(guarded, "another", 5)
    exit_vault(guarded, "another")
    guarded.mine(1, WINDOW)
    release(guarded, fields)


@pytest.mark.slow
def test_neither_a_deposit_nor_an_exit_is_refused_and_both_are_counted(
    guarded: ContractEnv,
) -> None:
    limit_lane(guarded, 11 * USD)
    limit_outflow(guarded)
    govern(guarded, "pause", bytes(32))
    fund(guarded, "idle", 60_000 * USD)
    assert recorded_balance(guarded) == 160_000 * USD
    exit_vault(guarded, "idle")
    exit_vault(guarded, "trader")
    assert recorded_balance(guarded) == 0
    assert available(guarded) == 11 * USD
    fund(guarded, "trader", 7)
    assert recorded_balance(guarded) == 7


def test_an_account_larger_than_the_recorded_balance_can_still_exit(guarded: ContractEnv) -> None:
    govern(guarded, "set_outflow", scope(guarded), WINDOW, RETAINED, 0, 5)
    with guarded.reverts("breaker: too much outflow"):
        withdraw(guarded, 6)
    exit_vault(guarded, "trader")
    assert recorded_balance(guarded) == 0


def test_a_deposit_that_overflows_the_counter_is_still_credited(guarded: ContractEnv) -> None:
    limit_outflow(guarded)
    fund(guarded, "trader", 2**200)
    assert recorded_balance(guarded) == 2**128 - 1
    assert balance(guarded, "trader") == 2**200 + 100_000 * USD


@pytest.mark.slow
def test_a_big_release_is_limited_when_it_is_finished(guarded: ContractEnv) -> None:
    fund(guarded, "trader", 400_000 * USD)
    limit_lane(guarded, 2 * BIG)
    limit_outflow(guarded)
    amount = BIG + 1
    served = release(guarded, request(guarded, "trader", amount))
    (leaf,) = (row["leaf"] for row in guarded.events(served, "Vault", "Queued"))
    assert (available(guarded), recorded_balance(guarded)) == (2 * BIG, 500_000 * USD)
    guarded.ripen(leaf)
    withdraw(guarded, BIG)
    with guarded.reverts("breaker: rate limit exceeded"):
        guarded.call("Vault", "finish", leaf)
    guarded.mine(1, 1)
    with guarded.reverts("breaker: too much outflow"):
        guarded.call("Vault", "finish", leaf)
    fund(guarded, "another", 60_000 * USD)
    guarded.call("Vault", "finish", leaf)
    assert recorded_balance(guarded) == 560_000 * USD - BIG - amount


@pytest.mark.slow
def test_a_big_release_that_could_never_be_finished_is_not_queued(guarded: ContractEnv) -> None:
    fund(guarded, "trader", 400_000 * USD)
    limit_lane(guarded, BIG)
    fields = request(guarded, "trader", BIG + 1)
    with guarded.reverts("breaker: above the lane's capacity"):
        release(guarded, fields)
    loosen(guarded, "lane_change", scope(guarded), False, BIG + 1, RATE)
    limit_lane(guarded, BIG + 1)
    release(guarded, fields)


def test_a_vault_without_a_breaker_has_no_limits(env: ContractEnv) -> None:
    env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS)
    govern(env, "set_guard", env.at["Vault"], True)
    limit_lane(env, 11 * USD)
    fund(env, "trader", 100 * USD)
    withdraw(env, 100 * USD)


def test_a_deposit_that_the_breaker_fails_to_count_reverts(env: ContractEnv) -> None:
    env.call("Vault", "bind", env.at["DevToken"], sender="deployer")  # it has no `count`
    with pytest.raises(Reverted):
        fund(env, "trader", 100 * USD)
    assert balance(env, "trader") == 0


def test_only_the_guards_calls_count(guarded: ContractEnv) -> None:
    limit_lane(guarded)
    limit_outflow(guarded)
    for sender in ("thief", "governor"):
        guarded.call("Breaker", "count", scope(guarded), True, 5, sender=sender)
        guarded.call("Breaker", "let_out", scope(guarded), 5, sender=sender)
    assert (available(guarded), recorded_balance(guarded)) == (CAPACITY, 100_000 * USD)


@pytest.mark.slow
def test_random_releases_follow_the_models(guarded: ContractEnv) -> None:
    limits = replace(
        Parameters.devnet().breakers,
        outflow_window_s=WINDOW,
        outflow_retained_ppm=RETAINED,
        outflow_begin=BEGIN,
    )
    limit_lane(guarded)
    limit_outflow(guarded)
    holding, rng = 100_000 * USD, random.Random(11)
    bucket = TokenBucket(CAPACITY, RATE, CAPACITY, guarded.now)
    flow = NetOutflow(scope(guarded), guarded.now, holding, holding)
    outcome_counts: dict[str, int] = {}
    for _ in range(60):
        guarded.mine(1, rng.randrange(90))
        amount = rng.randrange(1, 25_000) * USD
        if rng.random() < 0.3:
            fund(guarded, "trader", amount)
            flow = flow.flow(amount, guarded.now, limits)
            continue
        if amount > balance(guarded, "trader"):
            continue
        taken, after = bucket.take(amount, guarded.now), flow.flow(-amount, guarded.now, limits)
        outcome = _try(guarded, amount)
        outcome_counts[outcome] = outcome_counts.get(outcome, 0) + 1
        if isinstance(taken, NotTaken):
            assert outcome == "breaker: rate limit exceeded"
        elif _trips(after, limits):
            assert outcome == "breaker: too much outflow"
        else:
            assert outcome == "paid"
            bucket, flow = taken, after
            assert (available(guarded), recorded_balance(guarded)) == (
                bucket.tokens,
                flow.reading(limits).now,
            )
    assert len(outcome_counts) == 3
    assert min(outcome_counts.values()) > 2


def _trips(flow: NetOutflow, limits: Any) -> bool:
    reading = flow.reading(limits)
    return bool(reading.before >= BEGIN and reading.now * 10**6 < reading.before * RETAINED)


def _try(env: ContractEnv, amount: int) -> str:
    try:
        withdraw(env, amount)
    except Reverted as refused:
        return str(refused)
    return "paid"


@pytest.mark.slow
@pytest.mark.parametrize("guard", [True, False])
def test_moving_to_a_successor_does_not_change_the_outflow_count(
    guarded: ContractEnv, guard: bool
) -> None:
    delays = (50, 200, HAND_OVER)
    successor = guarded.deploy(
        "Vault", guarded.at["Snapshots"], *delays, [], [], guarded.at["Vault"], alias="Next"
    )
    guarded.call("Next", "bind", guarded.at["Breaker"], sender="deployer")
    if guard:
        govern(guarded, "set_guard", successor, True)
    limit_outflow(guarded)
    for seat in range(3):
        guarded.call("Vault", "hand_over", successor, sender=f"operator {seat}")
    guarded.mine(1, HAND_OVER)
    before = recorded_balance(guarded)
    guarded.call("Vault", "move", account_id(guarded.actor("trader")), guarded.at["DevToken"])
    assert recorded_balance(guarded) == before == 100_000 * USD


@pytest.mark.slow
def test_each_successor_takes_deposits_only_after_the_first_move(guarded: ContractEnv) -> None:
    limit_outflow(guarded)
    rules, token = (guarded.at["Snapshots"], 50, 200, HAND_OVER, [], []), guarded.at["DevToken"]
    guarded.call("DevToken", "mint", guarded.actor("early"), 3 * USD, sender="deployer")
    for old, new, is_guard in (("Vault", "V2", True), ("V2", "V3", False), ("V3", "V4", False)):
        successor = guarded.deploy("Vault", *rules, guarded.at[old], alias=new)
        guarded.call(new, "bind", guarded.at["Breaker"], sender="deployer")
        guarded.call("DevToken", "approve", successor, USD, sender="early")
        if is_guard:
            loosen(guarded, "guard_change", successor, True)
            govern(guarded, "set_guard", successor, True)
        for seat in range(3):
            guarded.call(old, "hand_over", successor, sender=f"operator {seat}")
        guarded.mine(1, HAND_OVER)
        with guarded.reverts("vault: migration not begun"):
            guarded.call(new, "deposit", 0, token, USD, sender="early")
        guarded.call(old, "move", account_id(guarded.actor("trader")), token)
        guarded.call(new, "deposit", 0, token, USD, sender="early")
        assert recorded_balance(guarded) == 100_001 * USD


@pytest.mark.slow
def test_a_quorum_can_correct_a_count_that_blocks_releases(guarded: ContractEnv) -> None:
    govern(guarded, "set_outflow", scope(guarded), WINDOW, RETAINED, BEGIN, 0)
    with guarded.reverts("breaker: too much outflow"):
        withdraw(guarded, USD)
    loosen(guarded, "guard_change", guarded.actor("governor"), True)
    govern(guarded, "set_guard", guarded.actor("governor"), True)
    guarded.call("Breaker", "inflow", scope(guarded), 100_000 * USD, sender="governor")
    withdraw(guarded, USD)
