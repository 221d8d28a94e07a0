"""A stolen group key is limited in value and time, and every use of it is logged.

Each test also shows that the honest use of the same function still works.
"""

import pytest
from coincurve import PrivateKey

from keeper.common.hashing import keccak
from keeper.contracts import leaves
from keeper.contracts.calls import NEEDS_VOTES
from keeper.contracts.order import filled_event, unfilled_event
from tests.contracts.sealed_calls import submit
from tests.support.contracts import (
    BREAKER_STEPS,
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    NETWORK,
    USD,
    account_id,
    award_fields,
    execute,
    give_credit,
    penalise,
    perps_args,
    seal_award,
    seat,
)
from tests.support.flows.onchain_orders import ESCAPE, open_order, word

LAST, STEP, DAY = 2**64 - 1, 2**24, 86_400
WITHDRAW, SIGN, STOP, CURSED = 2, 5, 2, 3
HOURLY = 100_000 * USD
"""The test vault's hourly limit."""


@pytest.fixture
def breaker(env):
    env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS)

    def change(level, nonce, until=0, votes=False, action=WITHDRAW):
        fields = (bytes(32), action, level, nonce, until)
        leaf = leaves.BREAKER_CHANGE.leaf(*env.place("Breaker"), *fields)
        submit(env, "Breaker", "change", leaf, *fields, votes=votes)

    return change


def level(env):
    return env.call("Breaker", "level", bytes(32), WITHDRAW).value


def test_a_forged_breaker_change_can_always_be_replaced(env, breaker):
    for nonce in (LAST, STEP + 1):
        with env.reverts("breaker: nonce too far ahead"):
            breaker(STOP, nonce)
    breaker(STOP, STEP)
    assert level(env) == STOP
    breaker(0, STEP + 1)
    assert level(env) == 0


@pytest.mark.parametrize(("asked", "lasts"), [(0, 2 * DAY), (LAST, 2 * DAY), (None, DAY)])
def test_a_stop_ends_after_two_days_at_the_latest(env, breaker, asked, lasts):
    breaker(STOP, 1, env.now + DAY if asked is None else asked)
    env.mine(1, lasts)
    assert level(env) == STOP
    env.mine()
    assert level(env) == 0


@pytest.mark.parametrize(("action", "grade"), [(WITHDRAW, CURSED), (SIGN, STOP), (SIGN, 0)])
def test_a_change_that_keepers_read_as_a_curse_or_its_end_needs_votes(env, breaker, action, grade):
    with env.reverts(NEEDS_VOTES):
        breaker(grade, 1, action=action)
    breaker(grade, 1, action=action, votes=True)


def test_votes_end_a_curse_but_a_seal_does_not(env, breaker):
    breaker(CURSED, 1, votes=True)
    with env.reverts("breaker: cursed"):
        breaker(0, 2)
    breaker(0, 2, votes=True)
    assert level(env) == 0


def credit(env, limit, nonce, expiry):
    fields = (account_id(env.actor("thief")), limit, nonce, expiry)
    leaf = leaves.CREDIT_LEAF.leaf(*env.place("Perps"), *fields)
    (event,) = env.events(submit(env, "Perps", "apply_credit", leaf, *fields), "Perps", "CreditSet")
    return event


def test_a_credit_lasts_one_day_at_most_and_leaves_nonces_to_replace_it(env):
    with env.reverts("perps: nonce too far ahead"):
        credit(env, 10**9 * USD, LAST, LAST)
    assert credit(env, 10**9 * USD, STEP, LAST)["expiry"] == env.now + DAY
    assert credit(env, USD, STEP + 1, env.now + 600)["expiry"] == env.now + 600


def test_a_seal_can_double_the_pools_credit_once_and_votes_can_set_any(env):
    env.deploy("Perps", *perps_args(env))

    def pool_credit(limit, nonce, votes=False):
        fields = (env.call("Perps", "house").value, limit, nonce, LAST)
        leaf = leaves.CREDIT_LEAF.leaf(*env.place("Perps"), *fields)
        submit(env, "Perps", "apply_credit", leaf, *fields, votes=votes)

    for nonce, limit in enumerate((100, 200, 0, 200), 1):
        pool_credit(limit, nonce)
    with env.reverts(NEEDS_VOTES):
        pool_credit(201, 5)
    pool_credit(1_000, 5, votes=True)
    pool_credit(2_000, 6)


def test_the_owner_cannot_block_the_cancellation_of_its_credit(env):
    give_credit(env, "thief", 10**6 * USD)
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="thief")
    for _ in range(3):
        env.call("Perps", "request_credit", 0, USD, sender="thief")
    assert credit(env, 0, 2, env.now)["limit"] == 0


def test_a_seal_alone_takes_no_bond(env):
    keeper = env.actor("keeper 0")
    env.call("Bonds", "join", env.actor("admin"), b"p", sender=keeper, value=500 * ETHER)
    with env.reverts(NEEDS_VOTES):
        penalise(env, votes=False, amount=1)
    penalise(env, amount=100 * ETHER)
    assert env.call("Bonds", "stake", keeper).value[0] == 400 * ETHER


def limited(env, name):
    """Bind a contract to the vault, and give the user tokens that it may take."""
    for sender in ("thief", "deployer", "deployer"):
        if sender == "deployer" and int(env.call(name, "vault").value, 16) == 0:
            env.call(name, "bind", env.at["Vault"], sender=sender)
            continue
        with env.reverts("limit: not the deployer"):
            env.call(name, "bind", env.at["Vault"], sender=sender)
    for token in ("DevToken", "Unlisted"):
        env.call(token, "mint", env.actor("user"), 100 * HOURLY)
        env.call(token, "approve", env.at[name], 100 * HOURLY, sender="user")


def intent(env, amount, token, function):
    order, data = open_order((env, env), inputAmount=amount, inputToken=env.at[token])
    payee = env.actor("filler")
    event, args = unfilled_event(order, keccak(data)), (order,)
    if function == "claim":
        event, args = filled_event(order, keccak(data), word(payee)), (order, payee)
    return "Intents", function, leaves.ATTESTATION_LEAF.leaf(*env.place("Intents"), event), *args


def flow(env, amount, token, _):
    parties = (env.at["Escrow"], env.actor("user"), env.at[token])
    leg = (0, env.chain, *parties, amount, 0, word(env.actor("thief")), bytes(20), bytes(32))
    env.view += 1
    terms, root = (EPOCH, env.view, 0, env.now + 60), env.call("Escrow", "leg_hash", leg)
    name = env.call("Escrow", "prepare", terms, root.value, (), leg, sender="user").value
    leaf = leaves.FLOW_OUTCOME.leaf(*env.place("Escrow"), name, 1, 0)
    return "Escrow", "settle", leaf, name, 1, 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "make", "function"),
    [("Intents", intent, "claim"), ("Intents", intent, "refund"), ("Escrow", flow, "settle")],
)
def test_a_seal_settles_one_hourly_limit_and_votes_settle_any_amount(env, name, make, function):
    without_limit = env.deploy("DevToken", "Unlisted", "UNL", 6, alias="Unlisted")
    env.deploy(
        "Intents", env.at["Snapshots"], ESCAPE, [(env.at["DevToken"], 1), (without_limit, 1)]
    )
    limited(env, name)

    def settle(amount, token="DevToken", votes=False):
        submit(env, *make(env, amount, token, function), votes=votes)

    for amount, token in ((HOURLY + 1, "DevToken"), (1, "Unlisted")):
        with env.reverts(NEEDS_VOTES):
            settle(amount, token)
    settle(HOURLY // 4)
    settle(3 * HOURLY // 4)
    with env.reverts(NEEDS_VOTES):
        settle(1)
    settle(50 * HOURLY, votes=True)
    settle(1, "Unlisted", votes=True)
    env.mine(1, 1_800)
    with env.reverts(NEEDS_VOTES):
        settle(HOURLY // 2 + 1)
    settle(HOURLY // 2)


def test_an_opening_needs_votes(env):
    env.call("Escrow", "bind", env.at["Vault"], sender="deployer")
    give_credit(env, "thief", 1_000 * USD)
    parties = (env.at["Escrow"], env.actor("thief"), env.at["DevToken"])
    leg = (0, env.chain, *parties, E8, 0, b"\1" + bytes(31), env.at["Perps"], ETH_USD)
    terms, root = (EPOCH, 1, 0, env.now + 60), env.call("Escrow", "leg_hash", leg).value
    name = env.call("Escrow", "prepare", terms, root, (), leg, sender="thief").value
    commit = ("Escrow", "settle", leaves.FLOW_OUTCOME.leaf(*env.place("Escrow"), name, 1, 0))
    with env.reverts(NEEDS_VOTES):
        submit(env, *commit, name, 1, 0)
    submit(env, *commit, name, 1, 0, votes=True)
    assert env.events(env.call("Escrow", "pay", name, leg), "Perps", "Ordered")


def test_an_award_names_only_the_bound_venue(env):
    fields = award_fields(env, venue=env.at["Vault"])
    for sender in ("thief", "deployer"):
        with env.reverts("awards: not the deployer"):
            env.call("Awards", "bind", fields["venue"], sender=sender)
    with env.reverts("awards: unknown venue"):
        execute(env, *seal_award(env, fields), fields, sender="keeper 0")


def test_voiding_a_task_and_stopping_an_exit_are_logged(env):
    task = keccak(b"task")
    submit(env, "Awards", "void", env.attest("Awards", "Healed(bytes32 task)", task), task)
    env.call("Vault", "start_exit", 0, sender="user")
    account = account_id(env.actor("user"))
    fields = (account, 1, env.call("Vault", "exit_at", account).value, 0)
    leaf = leaves.CREDIT_LEAF.leaf(*env.place("Vault"), *fields)
    submit(env, "Vault", "challenge_exit", leaf, env.chain, env.at["Vault"], *fields)


def test_the_old_key_works_until_the_next_epoch_has_sealed_and_one_grace_has_passed(env):
    """Keepers cannot switch epochs while another chain is halted. The test grace is 100 s."""
    key = PrivateKey(keccak(b"second group"))
    seat(env, key, 10**6)
    env.mine(1, 250)
    old = env.seal(keccak(b"decision")).seal
    env.call("Committee", "retire", old)  # its own seal shortens nothing
    with env.reverts("committee: bad seal"):
        env.call("Committee", "retire", (EPOCH + 1, *old[1:]))
    assert env.call("Committee", "expiry", EPOCH).value == env.now + 150
    header = leaves.header_leaf(NETWORK, EPOCH + 1, env.view + 1, keccak(b"header"))
    sealed = env.seal(header, epoch=EPOCH + 1, key=key)
    env.call("Snapshots", "record_header", sealed.seal, sealed.proof(header), keccak(b"header"))
    env.mine(1, 99)
    env.call("Committee", "retire", sealed.seal)  # a later seal extends nothing
    assert env.call("Committee", "verify_seal", *old).value
    env.mine()
    assert not env.call("Committee", "verify_seal", *old).value
