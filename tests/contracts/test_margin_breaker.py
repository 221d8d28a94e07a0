"""`Breaker.vy`: certified levels, curses, the governor's pause, and rate limits."""

import random
from typing import Any

import pytest

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import leaves, topic
from keeper.contracts.records.events import unsigned
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction, chain_scope
from keeper.margin.rate_limits import NetOutflow
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot import breaker_levels
from keeper.snapshot.committee import governance
from tests.support.chains.breaker_votes import govern
from tests.support.contracts import ContractEnv, Receipt, keep_root
from tests.support.models.token_bucket import NotTaken, TokenBucket

SIX_HOURS, WEEK = 6 * 3_600, 7 * 86_400
STEP, DELAY, EXPIRY = 100_000, 3_600, 7_200
HERE = chain_scope(ChainId(10))
LANE = symbol("lane:1:10")
USDC = symbol("USDC@vault")
FOREVER = 2**256 - 1


@pytest.fixture
def breaker(env: ContractEnv) -> ContractEnv:
    env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), STEP, DELAY, EXPIRY)
    govern(env, "set_guard", env.actor("guard"), True)
    return env


def change(env: ContractEnv, **fields: Any) -> Receipt:
    """Seal a change and submit it."""
    base = {
        "scope": HERE,
        "action": RestrictedAction.WITHDRAW,
        "level": BreakerLevel.STOP,
        "nonce": 1,
        "until": 0,
    }
    values = {**base, **fields}
    leaf = leaves.BREAKER_CHANGE.leaf(*env.place("Breaker"), **values)
    sealed = env.seal(leaf)
    if values["level"] == BreakerLevel.CURSED:
        sealed = keep_root(env, sealed)
    used = env.call("Breaker", "change", sealed.seal, sealed.proof(leaf), *values.values())
    assert env.events(used, "Breaker", "LeafUsed") == [{"leaf": leaf}]
    return used


def level(env: ContractEnv, action: RestrictedAction, scope: bytes = HERE) -> int:
    return int(env.call("Breaker", "level", scope, action).value)


def test_a_certified_change_holds_until_its_block_or_its_release(breaker: ContractEnv) -> None:
    last = breaker.now + 5
    used = change(breaker, until=last)
    assert breaker.events(used, "Breaker", "Graded") == [
        {"scope": HERE, "action": 2, "level": 2, "nonce": 1, "until": last}
    ]
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.STOP
    assert level(breaker, RestrictedAction.OPEN) == BreakerLevel.CLOSED
    assert level(breaker, RestrictedAction.WITHDRAW, symbol("elsewhere")) == BreakerLevel.CLOSED
    with breaker.reverts("breaker: stopped"):
        breaker.call("Breaker", "require_open", HERE, RestrictedAction.WITHDRAW)
    breaker.mine(5)
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.STOP
    breaker.mine(1)
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.CLOSED
    change(breaker, nonce=2)
    breaker.mine(10_000)
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.STOP
    change(breaker, nonce=3, level=BreakerLevel.SLOW)
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.SLOW
    breaker.call("Breaker", "require_open", HERE, RestrictedAction.WITHDRAW)
    change(breaker, nonce=4, level=BreakerLevel.CLOSED)
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.CLOSED


def test_the_stricter_of_the_scoped_and_the_global_level_applies(breaker: ContractEnv) -> None:
    change(breaker, scope=GLOBAL_SCOPE, action=RestrictedAction.OPEN, level=BreakerLevel.SLOW)
    assert level(breaker, RestrictedAction.OPEN, symbol("any")) == BreakerLevel.SLOW
    change(breaker, action=RestrictedAction.OPEN, level=BreakerLevel.STOP)
    assert level(breaker, RestrictedAction.OPEN) == BreakerLevel.STOP
    change(
        breaker, scope=GLOBAL_SCOPE, action=RestrictedAction.OPEN, level=BreakerLevel.STOP, nonce=2
    )
    assert level(breaker, RestrictedAction.OPEN, GLOBAL_SCOPE) == BreakerLevel.STOP


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        ({"level": BreakerLevel.CLOSED}, "breaker: invalid Merkle proof"),
        ({"scope": GLOBAL_SCOPE}, "breaker: invalid Merkle proof"),
        ({"action": RestrictedAction.OPEN}, "breaker: invalid Merkle proof"),
        ({"until": 7}, "breaker: invalid Merkle proof"),
        ({"nonce": 2}, "breaker: invalid Merkle proof"),
        ({"nonce": 0}, "breaker: old nonce"),
        ({"action": 6}, "breaker: no such action"),
        ({"level": 4}, "breaker: no such level"),
        ({"action": RestrictedAction.REDUCE}, "breaker: reducing is never stopped"),
    ],
)
def test_other_fields_than_the_sealed_ones_are_refused(
    breaker: ContractEnv, wrong: dict[str, int | bytes], why: str
) -> None:
    fields = {"scope": HERE, "action": 2, "level": 2, "nonce": 1, "until": 0}
    leaf = leaves.BREAKER_CHANGE.leaf(*breaker.place("Breaker"), **fields)  # type: ignore[arg-type]  # the values are those of the parameters
    sealed = breaker.seal(leaf)
    changed = {**fields, **wrong}
    with breaker.reverts(why):
        breaker.call("Breaker", "change", sealed.seal, sealed.proof(leaf), *changed.values())


def test_a_change_is_used_once_and_an_older_one_never(breaker: ContractEnv) -> None:
    change(breaker, nonce=5)
    for nonce in (5, 4):
        with breaker.reverts("breaker: old nonce"):
            change(breaker, nonce=nonce, level=BreakerLevel.CLOSED)


def test_a_change_for_another_chain_contract_or_epoch_is_refused(breaker: ContractEnv) -> None:
    network, epoch, chain, contract = breaker.place("Breaker")
    fields = {"scope": HERE, "action": 2, "level": 2, "nonce": 1, "until": 0}
    for place in (
        (keccak(b"other"), epoch, chain, contract),
        (network, epoch + 1, chain, contract),
        (network, epoch, chain + 1, contract),
        (network, epoch, chain, breaker.at["Vault"]),
    ):
        leaf = leaves.BREAKER_CHANGE.leaf(*place, **fields)  # type: ignore[arg-type]  # the values are those of the parameters
        with breaker.reverts("breaker: invalid Merkle proof"):
            breaker.call("Breaker", "change", *breaker.proven(leaf), *fields.values())


def test_a_curse_is_lifted_by_a_quorum_only(breaker: ContractEnv) -> None:
    change(breaker, action=RestrictedAction.REDUCE, level=BreakerLevel.CURSED, until=1)
    breaker.mine(100)
    assert level(breaker, RestrictedAction.REDUCE) == BreakerLevel.CURSED  # a curse does not expire
    with breaker.reverts("breaker: cursed"):
        change(breaker, action=RestrictedAction.REDUCE, level=BreakerLevel.CLOSED, nonce=2)
    with breaker.reverts("breaker: not cursed"):
        govern(breaker, "lift", HERE, RestrictedAction.OPEN)
    lift = "Breaker", "lift", HERE, RestrictedAction.REDUCE
    with breaker.reverts("breaker: not a member"):
        breaker.call(*lift, sender="governor")
    for voter in (0, 1, 1):
        breaker.call(*lift, sender=f"operator {voter}")
    assert level(breaker, RestrictedAction.REDUCE) == BreakerLevel.CURSED
    breaker.call(*lift, sender="operator 2")
    assert level(breaker, RestrictedAction.REDUCE) == BreakerLevel.CLOSED
    with breaker.reverts("breaker: old nonce"):
        change(
            breaker, action=RestrictedAction.REDUCE, level=BreakerLevel.CURSED
        )  # the old leaf is spent
    change(breaker, action=RestrictedAction.REDUCE, level=BreakerLevel.CURSED, nonce=2)
    breaker.call(*lift, sender="operator 3")  # the votes on the first curse do not count
    assert level(breaker, RestrictedAction.REDUCE) == BreakerLevel.CURSED


def test_a_pause_stops_openings_and_withdrawals_for_six_hours(breaker: ContractEnv) -> None:
    with breaker.reverts("breaker: not the governor"):
        breaker.call("Breaker", "pause", HERE)
    with breaker.reverts("breaker: not paused"):
        breaker.call("Breaker", "unpause", HERE, sender="governor")
    assert breaker.events(govern(breaker, "pause", HERE), "Breaker", "PauseChanged") == [
        {"scope": HERE, "paused": True, "until": breaker.now + SIX_HOURS}
    ]
    breaker.mine(1, SIX_HOURS - 1)
    assert [level(breaker, action) for action in RestrictedAction] == [2, 2, 2, 0, 0, 0]
    breaker.mine(1, 1)
    assert not any(level(breaker, action) for action in RestrictedAction)
    assert not breaker.call("Breaker", "paused", HERE).value


def test_all_pauses_of_a_week_share_six_hours(breaker: ContractEnv) -> None:
    govern(breaker, "pause", HERE)
    govern(breaker, "unpause", HERE)
    assert level(breaker, RestrictedAction.WITHDRAW) == BreakerLevel.CLOSED
    breaker.mine(1, SIX_HOURS - 1)
    for scope in (HERE, USDC, GLOBAL_SCOPE):
        govern(breaker, "pause", scope)
    breaker.call("Breaker", "hand_over", breaker.actor("heir"), sender="governor")
    breaker.call("Breaker", "accept", sender="heir")
    for seconds in (1, WEEK - SIX_HOURS - 1):
        breaker.mine(1, seconds)
        assert level(breaker, RestrictedAction.WITHDRAW, USDC) == BreakerLevel.CLOSED
        with breaker.reverts("breaker: paused this week"):
            breaker.call("Breaker", "pause", LANE, sender="heir")
    breaker.mine(1, 1)
    assert breaker.call("Breaker", "pause", LANE, sender="heir").logs


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        ("set_lane", LANE, False, 2, 1),
        ("set_outflow", USDC, 2**24 - 1, 10**6, 0, 0),
        ("set_guard", b"\1" * 20, True),
        ("announce", bytes(32)),
    ],
    ids=lambda call: call[0],
)
def test_neither_the_governor_nor_a_minority_can_block_withdrawals_by_a_limit(breaker, call):
    with breaker.reverts("breaker: not a member"):
        breaker.call("Breaker", *call, sender="governor")
    votes = [breaker.call("Breaker", *call, sender=f"operator {at}") for at in (0, 1, 1, 2, 3)]
    assert [bool(vote.logs) for vote in votes] == [False, False, False, True, False]


def test_the_last_voter_cannot_choose_the_holding_of_a_new_outflow_limit(breaker):
    for voter, holding in enumerate((1_000, 1_000, 0)):
        limit = USDC, 600, 700_000, 100, holding
        assert not breaker.call("Breaker", "set_outflow", *limit, sender=f"operator {voter}").logs


def test_the_governor_sets_limits_only_before_the_first_committee(env: ContractEnv) -> None:
    committee = env.deploy("Committee", keccak(b"new"), 3_600, 3_600, alias="New committee")
    snapshots = env.deploy("Snapshots", committee, alias="New snapshots")
    env.deploy("Breaker", snapshots, env.actor("governor"), STEP, DELAY, EXPIRY)
    with env.reverts("breaker: not the governor"):
        env.call("Breaker", "set_lane", LANE, False, 900, 10, sender="thief")
    assert env.call("Breaker", "set_lane", LANE, False, 900, 10, sender="governor").logs
    with env.reverts("breaker: not a member"):  # it could be applied after the founding
        env.call("Breaker", "announce", bytes(32), sender="governor")


@pytest.mark.slow
def test_a_lanes_rate_limit_matches_the_token_bucket_model(breaker: ContractEnv) -> None:
    capacity, rate = 1_000_000, 700
    govern(breaker, "set_lane", LANE, False, capacity, rate)
    bucket, rng = TokenBucket(capacity, rate, capacity, breaker.now), random.Random(5)
    refusals = 0
    for _ in range(60):
        breaker.mine(1, rng.randrange(400))
        amount = rng.choice([0, 1, 999, 250_000, 600_000, capacity, capacity + 1])
        expected = bucket.take(amount, breaker.now)
        wait = breaker.call("Breaker", "wait", LANE, False, amount).value
        if isinstance(expected, NotTaken):
            refusals += 1
            assert wait == (FOREVER if expected.wait_s is None else expected.wait_s)
            why = "rate limit exceeded" if amount <= capacity else "above the lane's capacity"
            with breaker.reverts(f"breaker: {why}"):
                breaker.call("Breaker", "consume", LANE, False, amount, sender="guard")
        else:
            assert wait == 0
            breaker.call("Breaker", "consume", LANE, False, amount, sender="guard")
            bucket = expected
            assert breaker.call("Breaker", "available", LANE, False).value == bucket.tokens
    assert 5 < refusals < 55


def test_lanes_are_separate_and_closed_until_set(breaker: ContractEnv) -> None:
    govern(breaker, "set_lane", LANE, True, 100, 1)
    with breaker.reverts("breaker: above the lane's capacity"):
        breaker.call("Breaker", "consume", LANE, False, 1, sender="guard")
    with breaker.reverts("breaker: not a guard"):
        breaker.call("Breaker", "consume", LANE, True, 1)
    for bad in ((100, 0), (100, 100), (2**128, 5)):
        with breaker.reverts("breaker: bad rate"):
            govern(breaker, "set_lane", LANE, True, *bad)
    breaker.call("Breaker", "consume", LANE, True, 90, sender="guard")
    govern(breaker, "set_lane", LANE, True, 50, 1)
    assert breaker.call("Breaker", "available", LANE, True).value == 10  # a new limit is no refill
    change(breaker, scope=LANE)
    with breaker.reverts("breaker: stopped"):
        breaker.call("Breaker", "consume", LANE, True, 1, sender="guard")


@pytest.mark.slow
def test_the_outflow_limit_trips_as_in_the_model_and_stays_tripped_for_its_window(
    breaker: ContractEnv,
) -> None:
    limits = Parameters.devnet().breakers
    start, rng = 10**12, random.Random(3)
    setting = (limits.outflow_window_s, limits.outflow_retained_ppm, limits.outflow_begin)
    govern(breaker, "set_outflow", USDC, *setting, start)
    model = NetOutflow(USDC, breaker.now, start, start)
    shut_until, refusals = 0, 0
    for _ in range(80):
        breaker.mine(1, rng.randrange(500))
        amount = rng.randrange(1, 150_000_000_000)
        if rng.random() < 0.3:
            breaker.call("Breaker", "inflow", USDC, amount, sender="guard")
            model = model.flow(amount, breaker.now, limits)
            continue
        passed = breaker.call("Breaker", "outflow", USDC, amount, sender="guard").value
        after = model.flow(-amount, breaker.now, limits)
        reading = after.reading(limits)
        tripped = (
            reading.before >= limits.outflow_begin
            and reading.now * 10**6 < reading.before * limits.outflow_retained_ppm
        )
        if breaker.now < shut_until:
            assert passed is False
        elif tripped:
            assert passed is False
            shut_until, refusals = reading.ends, refusals + 1
            model = after.flow(amount, breaker.now, limits)
        else:
            assert passed is True
            model = after
    assert refusals > 1
    with breaker.reverts("breaker: not a guard"):
        breaker.call("Breaker", "outflow", USDC, 1)
    with breaker.reverts("breaker: no such asset"):
        breaker.call("Breaker", "outflow", LANE, 1, sender="guard")


# --- what governance may loosen -------------------------------------------------------------------


def announce(env: ContractEnv, change: str, *args: object) -> None:
    govern(env, "announce", env.call("Breaker", change, *args).value)


def test_a_limit_is_tightened_at_once_and_loosened_by_an_announced_step(
    breaker: ContractEnv,
) -> None:
    govern(breaker, "set_lane", LANE, False, 1_000, 10)
    govern(breaker, "set_lane", LANE, False, 900, 10)
    larger = (LANE, False, 990, 11)
    with breaker.reverts("steps: not announced"):
        govern(breaker, "set_lane", *larger)
    with breaker.reverts("breaker: not a member"):
        breaker.call("Breaker", "announce", bytes(32), sender="thief")
    announce(breaker, "lane_change", *larger)
    with breaker.reverts("steps: not announced"):
        govern(breaker, "set_lane", LANE, False, 990, 10)  # only what was announced
    breaker.mine(1, DELAY - 1)
    with breaker.reverts("steps: too early"):
        govern(breaker, "set_lane", *larger)
    breaker.mine(1, 1)
    govern(breaker, "set_lane", *larger)
    with breaker.reverts("steps: not announced"):
        govern(breaker, "set_lane", LANE, False, 991, 11)
    govern(breaker, "set_lane", LANE, False, 900, 10)
    with breaker.reverts("steps: not announced"):
        govern(breaker, "set_lane", *larger)  # an announcement is used once


@pytest.mark.parametrize("limits_wanted", [(991, 10), (900, 12)])
def test_a_large_step_of_a_lane_is_refused(
    breaker: ContractEnv, limits_wanted: tuple[int, int]
) -> None:
    govern(breaker, "set_lane", LANE, False, 900, 10)
    announce(breaker, "lane_change", LANE, False, *limits_wanted)
    breaker.mine(1, DELAY)
    with breaker.reverts("breaker: step too large"):
        govern(breaker, "set_lane", LANE, False, *limits_wanted)


def test_an_announcement_expires(breaker: ContractEnv) -> None:
    govern(breaker, "set_lane", LANE, False, 900, 10)
    limits_wanted = (LANE, False, 901, 10)
    announce(breaker, "lane_change", *limits_wanted)
    breaker.mine(1, DELAY + EXPIRY + 1)
    with breaker.reverts("steps: expired"):
        govern(breaker, "set_lane", *limits_wanted)
    announce(breaker, "lane_change", *limits_wanted)
    breaker.mine(1, DELAY + EXPIRY)
    govern(breaker, "set_lane", *limits_wanted)


def test_an_outflow_limit_keeps_its_window_and_its_trip(breaker: ContractEnv) -> None:
    govern(breaker, "set_outflow", USDC, 600, 700_000, 100, 1_000)
    breaker.call("Breaker", "outflow", USDC, 200, sender="guard")
    breaker.call("Breaker", "outflow", USDC, 700, sender="guard")
    (before,) = breaker.call("Breaker", "outflows", USDC).values
    assert before[6] > 0  # tripped
    govern(breaker, "set_outflow", USDC, 700, 800_000, 90, 10**9)
    (after,) = breaker.call("Breaker", "outflows", USDC).values
    assert after == (700, 800_000, 90, *before[3:])  # the new balance argument is ignored
    assert breaker.call("Breaker", "outflow", USDC, 1, sender="guard").value is False


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limits_wanted", "small"),
    [
        ((540, 700_000, 100), True),
        ((539, 700_000, 100), False),
        ((600, 630_000, 100), True),
        ((600, 629_999, 100), False),
        ((600, 700_000, 110), True),
        ((600, 700_000, 111), False),
    ],
)
def test_an_outflow_limit_is_loosened_by_an_announced_step(
    breaker: ContractEnv, limits_wanted: tuple[int, int, int], small: bool
) -> None:
    govern(breaker, "set_outflow", USDC, 600, 700_000, 100, 1_000)
    if small:
        with breaker.reverts("steps: not announced"):
            govern(breaker, "set_outflow", USDC, *limits_wanted, 0)
    announce(breaker, "outflow_change", USDC, *limits_wanted)
    breaker.mine(1, DELAY)
    if small:
        govern(breaker, "set_outflow", USDC, *limits_wanted, 0)
        return
    with breaker.reverts("breaker: step too large"):
        govern(breaker, "set_outflow", USDC, *limits_wanted, 0)


def test_a_guard_is_freed_of_its_limits_only_after_the_delay(breaker: ContractEnv) -> None:
    guard = breaker.actor("guard")
    with breaker.reverts("steps: not announced"):
        govern(breaker, "set_guard", guard, False)
    announce(breaker, "guard_change", guard, False)
    breaker.mine(1, DELAY)
    govern(breaker, "set_guard", guard, False)
    govern(breaker, "set_guard", guard, True)  # there is no limit yet


def test_a_new_guard_cannot_report_inflows_before_the_delay(breaker: ContractEnv) -> None:
    govern(breaker, "set_outflow", USDC, 600, 700_000, 100, 1_000)
    accomplice = breaker.actor("accomplice")
    with breaker.reverts("steps: not announced"):
        govern(breaker, "set_guard", accomplice, True)
    govern(breaker, "set_guard", breaker.actor("guard"), True)  # it is one already
    breaker.call("Breaker", "count", USDC, True, 10**9, sender="accomplice")  # ignored
    (state,) = breaker.call("Breaker", "outflows", USDC).values
    assert state[5] == 1_000
    announce(breaker, "guard_change", accomplice, True)
    breaker.mine(1, DELAY)
    govern(breaker, "set_guard", accomplice, True)


def test_parameters_are_proposed_by_the_governor(breaker: ContractEnv) -> None:
    raw = Parameters.devnet().encode()
    with breaker.reverts("breaker: not the governor"):
        breaker.call("Breaker", "propose_parameters", raw, sender="thief")
    receipt = govern(breaker, "propose_parameters", raw)
    assert breaker.events(receipt, "Breaker", "ParametersProposed") == [
        {"at": breaker.now, "parameters": raw}
    ]


def test_keepers_read_what_the_contract_emits(breaker: ContractEnv) -> None:
    assert topic("Breaker", "Graded") == breaker_levels.GRADED_TOPIC
    assert topic("Breaker", "PauseChanged") == breaker_levels.PAUSE_CHANGED_TOPIC
    assert topic("Breaker", "ParametersProposed") == governance.PROPOSED_TOPIC
    raw = Parameters.devnet().encode()
    govern(breaker, "propose_parameters", raw)
    paused = govern(breaker, "pause", HERE)
    spec = ChainSpec(ChainId(10), (("Breaker", breaker.at["Breaker"]),))
    network = NetworkSpec(bytes(32), 0, 500, ChainId(10), (spec,), rule_set=RULE_SET)
    table = EMPTY_TABLE
    for receipt in (govern(breaker, "propose_parameters", raw), paused):
        logs = [IndexedLog(at, tuple(topics), data) for at, topics, data in receipt.logs]
        table = table.apply(logs)
    assert governance.proposal(network, {ChainId(10): table}) == (breaker.now, raw)
    data = table.get(breaker.at["Breaker"], breaker_levels.PAUSE_CHANGED_TOPIC, HERE)
    assert data is not None
    assert (unsigned(data, 0), unsigned(data, 1)) == (1, breaker.now + SIX_HOURS)


def test_governance_is_handed_over_in_two_steps(breaker: ContractEnv) -> None:
    with breaker.reverts("breaker: not the governor"):
        breaker.call("Breaker", "hand_over", breaker.actor("thief"), sender="thief")
    breaker.call("Breaker", "hand_over", breaker.actor("heir"), sender="governor")
    with breaker.reverts("breaker: not the next governor"):
        breaker.call("Breaker", "accept", sender="thief")
    breaker.call("Breaker", "accept", sender="heir")
    with breaker.reverts("breaker: not the governor"):
        breaker.call("Breaker", "pause", HERE, sender="governor")
    breaker.call("Breaker", "pause", HERE, sender="heir")
