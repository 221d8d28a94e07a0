"""A stolen group key is limited in value and time, and every use of it is logged.

Each test also shows that the honest use of the same function still works.
"""

import pytest
from coincurve import PrivateKey

from keeper.common.hashing import keccak
from keeper.contracts import leaves
from keeper.contracts.calls import NEEDS_VOTES
from keeper.contracts.order import filled_event, unfilled_event
from tests.contracts.test_contracts_intents import ESCAPE, opened, word
from tests.support.contracts import (
    BREAKER_STEPS,
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    NETWORK,
    USD,
    account_id,
    give_credit,
    keep_root,
    penalise,
    perps_args,
    seat,
)

LAST, STEP, DAY = 2**64 - 1, 2**24, 86_400
WITHDRAW, STOP, CURSED = 2, 2, 3
HOURLY = 100_000 * USD
"""The test vault's hourly limit."""


def submit(world, name, function, leaf, *args, votes=False):
    """Submit a decision, and require that its use is logged."""
    sealed = keep_root(world, world.seal(leaf)) if votes else world.seal(leaf)
    done = world.call(name, function, sealed.seal, sealed.proof(leaf), *args)
    assert [(one["leaf"], one["epoch"]) for one in world.events(done, name, "Given")] == [
        (leaf, EPOCH)
    ]
    return done


@pytest.fixture
def breaker(world):
    world.deploy("Breaker", world.at["Snapshots"], world.actor("governor"), 100, *BREAKER_STEPS)

    def change(level, nonce, until=0, votes=False):
        fields = (bytes(32), WITHDRAW, level, nonce, until)
        leaf = leaves.BREAKER_CHANGE.leaf(*world.place("Breaker"), *fields)
        submit(world, "Breaker", "change", leaf, *fields, votes=votes)

    return change


def level(world):
    return world.call("Breaker", "level", bytes(32), WITHDRAW).value


def test_a_forged_breaker_change_can_always_be_replaced(world, breaker):
    for nonce in (LAST, STEP + 1):
        with world.reverts("breaker: nonce too far ahead"):
            breaker(STOP, nonce)
    breaker(STOP, STEP)
    assert level(world) == STOP
    breaker(0, STEP + 1)
    assert level(world) == 0


@pytest.mark.parametrize(("asked", "lasts"), [(0, 2 * DAY), (LAST, 2 * DAY), (None, DAY)])
def test_a_stop_ends_after_two_days_at_the_latest(world, breaker, asked, lasts):
    breaker(STOP, 1, world.now + DAY if asked is None else asked)
    world.mine(1, lasts)
    assert level(world) == STOP
    world.mine()
    assert level(world) == 0


def test_votes_end_a_curse_but_a_seal_does_not(world, breaker):
    breaker(CURSED, 1)
    with world.reverts("breaker: cursed"):
        breaker(0, 2)
    breaker(0, 2, votes=True)
    assert level(world) == 0


def credit(world, limit, nonce, expiry):
    fields = (account_id(world.actor("thief")), limit, nonce, expiry)
    leaf = leaves.CREDIT.leaf(*world.place("Perps"), *fields)
    (event,) = world.events(
        submit(world, "Perps", "apply_credit", leaf, *fields), "Perps", "CreditSet"
    )
    return event


def test_a_credit_lasts_one_day_at_most_and_leaves_nonces_to_replace_it(world):
    with world.reverts("perps: nonce too far ahead"):
        credit(world, 10**9 * USD, LAST, LAST)
    assert credit(world, 10**9 * USD, STEP, LAST)["expiry"] == world.now + DAY
    assert credit(world, USD, STEP + 1, world.now + 600)["expiry"] == world.now + 600


def test_a_seal_can_double_the_pools_credit_once_and_votes_can_set_any(world):
    world.deploy("Perps", *perps_args(world))

    def pool_credit(limit, nonce, votes=False):
        fields = (world.call("Perps", "house").value, limit, nonce, LAST)
        leaf = leaves.CREDIT.leaf(*world.place("Perps"), *fields)
        submit(world, "Perps", "apply_credit", leaf, *fields, votes=votes)

    for nonce, limit in enumerate((100, 200, 0, 200), 1):
        pool_credit(limit, nonce)
    with world.reverts(NEEDS_VOTES):
        pool_credit(201, 5)
    pool_credit(1_000, 5, votes=True)
    pool_credit(2_000, 6)


def test_the_owner_cannot_block_the_cancellation_of_its_credit(world):
    give_credit(world, "thief", 10**6 * USD)
    world.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="thief")
    for _ in range(3):
        world.call("Perps", "request_credit", 0, USD, sender="thief")
    with world.reverts("perps: an order waits"):
        credit(world, 1, 4, world.now)
    assert credit(world, 0, 2, world.now)["limit"] == 0


def test_a_seal_alone_takes_no_bond(world):
    keeper = world.actor("keeper 0")
    world.call("Bonds", "join", world.actor("admin"), b"p", sender=keeper, value=500 * ETHER)
    with world.reverts(NEEDS_VOTES):
        penalise(world, votes=False, amount=1)
    penalise(world, amount=100 * ETHER)
    assert world.call("Bonds", "stake", keeper).value[0] == 400 * ETHER


def limited(world, name):
    """Bind a contract to the vault, and give the user tokens that it may take."""
    for sender in ("thief", "deployer", "deployer"):
        if sender == "deployer" and int(world.call(name, "vault").value, 16) == 0:
            world.call(name, "bind", world.at["Vault"], sender=sender)
            continue
        with world.reverts("limit: not the deployer"):
            world.call(name, "bind", world.at["Vault"], sender=sender)
    world.deploy("DevToken", "Unlisted", "UNL", 6, alias="Unlisted")
    for token in ("DevToken", "Unlisted"):
        world.call(token, "mint", world.actor("user"), 100 * HOURLY)
        world.call(token, "approve", world.at[name], 100 * HOURLY, sender="user")


def intent(world, amount, token, function):
    order, data = opened((world, world), inputAmount=amount, inputToken=world.at[token])
    payee = world.actor("filler")
    event, args = unfilled_event(order, keccak(data)), (order,)
    if function == "claim":
        event, args = filled_event(order, keccak(data), word(payee)), (order, payee)
    return "Intents", function, leaves.ATTESTATION.leaf(*world.place("Intents"), event), *args


def flow(world, amount, token, _):
    parties = (world.at["Escrow"], world.actor("user"), world.at[token])
    leg = (0, world.chain, *parties, amount, 0, word(world.actor("thief")), bytes(20), bytes(32))
    world.view += 1
    terms, root = (EPOCH, world.view, 0, world.now + 60), world.call("Escrow", "leg_hash", leg)
    name = world.call("Escrow", "prepare", terms, root.value, (), leg, sender="user").value
    leaf = leaves.FLOW_OUTCOME.leaf(*world.place("Escrow"), name, 1, 0)
    return "Escrow", "settle", leaf, name, 1, 0


@pytest.mark.parametrize(
    ("name", "make", "function"),
    [("Intents", intent, "claim"), ("Intents", intent, "refund"), ("Escrow", flow, "settle")],
)
def test_a_seal_settles_one_hourly_limit_and_votes_settle_any_amount(world, name, make, function):
    world.deploy("Intents", world.at["Snapshots"], ESCAPE)
    limited(world, name)

    def settle(amount, token="DevToken", votes=False):
        submit(world, *make(world, amount, token, function), votes=votes)

    for amount, token in ((HOURLY + 1, "DevToken"), (1, "Unlisted")):
        with world.reverts(NEEDS_VOTES):
            settle(amount, token)
    settle(HOURLY // 4)
    settle(3 * HOURLY // 4)
    with world.reverts(NEEDS_VOTES):
        settle(1)
    settle(50 * HOURLY, votes=True)
    settle(1, "Unlisted", votes=True)
    world.mine(1, 1_800)
    with world.reverts(NEEDS_VOTES):
        settle(HOURLY // 2 + 1)
    settle(HOURLY // 2)


def test_voiding_a_task_and_stopping_an_exit_are_logged(world):
    task = keccak(b"task")
    submit(world, "Awards", "void", world.attest("Awards", "Healed(bytes32 task)", task), task)
    world.call("Vault", "start_exit", 0, sender="user")
    account = account_id(world.actor("user"))
    fields = (account, 1, world.call("Vault", "exit_at", account).value, 0)
    leaf = leaves.CREDIT.leaf(*world.place("Vault"), *fields)
    submit(world, "Vault", "challenge_exit", leaf, world.chain, world.at["Vault"], *fields)


def test_the_old_key_works_until_the_next_epoch_has_sealed_and_one_grace_has_passed(world):
    """Keepers cannot switch epochs while another chain is halted. The test grace is 100 s."""
    key = PrivateKey(keccak(b"second group"))
    seat(world, key, 10**6)
    world.mine(1, 250)
    old = world.seal(keccak(b"decision")).seal
    world.call("Committee", "retire", old)  # its own seal shortens nothing
    with world.reverts("committee: bad seal"):
        world.call("Committee", "retire", (EPOCH + 1, *old[1:]))
    assert world.call("Committee", "expiry", EPOCH).value == world.now + 150
    header = leaves.header_leaf(NETWORK, EPOCH + 1, world.view + 1, keccak(b"header"))
    sealed = world.seal(header, epoch=EPOCH + 1, key=key)
    world.call("Snapshots", "record_header", sealed.seal, sealed.proof(header), keccak(b"header"))
    world.mine(1, 99)
    world.call("Committee", "retire", sealed.seal)  # a later seal extends nothing
    assert world.call("Committee", "verify_seal", *old).value
    world.mine()
    assert not world.call("Committee", "verify_seal", *old).value
