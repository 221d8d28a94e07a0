"""An award is executed once, by an eligible keeper in its window, and the winner pays the price."""

from typing import Any

import pytest

from keeper.common.hashing import keccak
from keeper.contracts import leaves
from tests.contracts.auction_calls import award, join, void_task
from tests.support.contracts import (
    E8,
    ETHER,
    USD,
    ContractEnv,
    Sealed,
    award_fields,
    award_tuple,
    close,
    execute,
    give_credit,
    penalise,
    realised,
    set_price,
    trade,
)

MEMBER_FEE = 2 * USD
"""A fifth of the fee that the trader paid to open its position."""


@pytest.fixture
def unhealthy(env: ContractEnv) -> ContractEnv:
    """A trader long ten ETH from 2,000 at a price of 1,800, and five bonded keepers."""
    give_credit(env, "trader", 2_500 * USD)
    trade(env, "trader", 10 * E8)
    set_price(env, "ETH", 1_800)
    for i in range(5):
        join(env, i)
    return env


def bond(env: ContractEnv, actor: str) -> tuple[int, int, int, int, int]:
    value = env.call("Bonds", "stake", env.actor(actor)).value
    return (value[0], value[1], value[2], value[3], value[4])


@pytest.mark.slow
def test_the_winner_pays_the_price_out_of_its_bonus(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    receipt = execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    (event,) = unhealthy.events(receipt, "Awards", "Executed")
    assert (event["rank"], event["size"], event["bonus"]) == (0, 10 * E8, 450 * USD)
    assert realised(unhealthy, "keeper 0") == 400 * USD
    assert realised(unhealthy, "trader") == -(2_000 + 450 + 10) * USD
    pot = unhealthy.call("Perps", "pot").value
    assert unhealthy.call("Perps", "realised", pot).value == 50 * USD
    assert not unhealthy.events(receipt, "Awards", "NoShow")
    assert unhealthy.call("Awards", "state", fields["task"]).value == 1
    split = unhealthy.call("Perps", "distribute")
    assert split.value == 50 * USD
    assert [realised(unhealthy, f"share {i}") for i in range(4)] == [
        30 * USD,
        7_500_000 + MEMBER_FEE,
        7_500_000,
        5 * USD,
    ]
    accounts = ("trader", "house", "keeper 0", *(f"share {i}" for i in range(4)))
    assert sum(realised(unhealthy, actor) for actor in accounts) == 0


@pytest.mark.slow
def test_the_split_loses_nothing_to_rounding(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy, price=7)
    execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    unhealthy.call("Perps", "distribute")
    assert [realised(unhealthy, f"share {i}") for i in range(4)] == [5, 1 + MEMBER_FEE, 1, 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("who", "blocks", "reason"),
    [
        ("keeper 0", -1, "awards: too early"),
        ("keeper 0", 0, None),
        ("keeper 0", 2, None),
        ("keeper 0", 3, None),
        ("keeper 1", 2, "awards: not your turn"),
        ("keeper 1", 3, None),
        ("keeper 2", 4, "awards: not your turn"),
        ("keeper 2", 5, None),
        ("keeper 1", 8, None),
        ("keeper 4", 8, "awards: not your turn"),
        ("keeper 4", 9, None),
        ("keeper 0", 9, None),
        ("outsider", 8, "awards: not your turn"),
        ("outsider", 9, None),
    ],
)
def test_each_rank_can_execute_only_from_its_window_on(
    unhealthy: ContractEnv, who: str, blocks: int, reason: str | None
) -> None:
    start = unhealthy.now + 1
    fields, sealed, leaf = award(unhealthy, start=start, open_at=start + 9)
    unhealthy.mine(1 + blocks)
    if reason is not None:
        with unhealthy.reverts(reason):
            execute(unhealthy, sealed, leaf, fields, sender=who)
        return
    receipt = execute(unhealthy, sealed, leaf, fields, sender=who)
    missed = who != "keeper 0"
    assert len(unhealthy.events(receipt, "Awards", "NoShow")) == missed
    # only the winner owes the price
    assert realised(unhealthy, who) == (450 if missed else 400) * USD


@pytest.mark.slow
def test_a_no_show_is_logged_and_its_penalty_splits_to_the_wei(unhealthy: ContractEnv) -> None:
    lock = ETHER // 10 + 1
    fields, sealed, leaf = award(unhealthy, lock=lock)
    unhealthy.mine(3)
    receipt = execute(unhealthy, sealed, leaf, fields, sender="keeper 1")
    (event,) = unhealthy.events(receipt, "Awards", "NoShow")
    assert event["amount"] == lock
    assert bond(unhealthy, "keeper 0")[0] == 2 * ETHER, "a sealed award alone takes no bond"
    penalise(unhealthy, amount=lock, beneficiary=unhealthy.actor("keeper 1"))
    assert bond(unhealthy, "keeper 0")[:2] == (2 * ETHER - lock, 0)
    assert bond(unhealthy, "keeper 1")[0] == 2 * ETHER
    assert unhealthy.call("Bonds", "claimable", unhealthy.actor("keeper 1")).value == lock // 2
    assert unhealthy.call("Bonds", "insurance").value == lock - lock // 2
    before = unhealthy.balance(unhealthy.actor("payee"))
    unhealthy.call("Bonds", "claim", unhealthy.actor("payee"), sender="keeper 1")
    assert unhealthy.balance(unhealthy.actor("payee")) - before == lock // 2


@pytest.mark.slow
def test_a_winner_that_a_chain_halt_delayed_keeps_its_turn(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    unhealthy.mine(1, 20)
    receipt = execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    assert [event["rank"] for event in unhealthy.events(receipt, "Awards", "Executed")] == [0]
    assert unhealthy.events(receipt, "Awards", "NoShow") == []


@pytest.mark.slow
def test_one_execution_per_task(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy, max_size=2 * E8)
    execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    with unhealthy.reverts("awards: task is done"):
        execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    # A second award of the same task, to another keeper, cannot be executed either.
    again, sealed, leaf = award(unhealthy, ranks=(unhealthy.actor("keeper 1"),))
    with unhealthy.reverts("awards: task is done"):
        execute(unhealthy, sealed, leaf, again, sender="keeper 1")
    with unhealthy.reverts("awards: task is done"):
        void_task(unhealthy, fields["task"])


@pytest.mark.slow
def test_a_keeper_cannot_choose_the_size(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy, price=0)
    with unhealthy.reverts("awards: not the awarded size"):
        execute(unhealthy, sealed, leaf, fields, sender="keeper 0", size=10 * E8 - 1)
    with unhealthy.reverts("awards: not the awarded size"):
        execute(unhealthy, sealed, leaf, fields, sender="keeper 0", size=10 * E8 + 1)
    execute(unhealthy, sealed, leaf, fields, sender="keeper 0", size=10 * E8)


@pytest.mark.slow
def test_a_position_that_shrank_can_be_closed_whole(unhealthy: ContractEnv) -> None:
    close(unhealthy, "trader", 8 * E8)
    fields, sealed, leaf = award(unhealthy)
    receipt = execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    assert unhealthy.events(receipt, "Awards", "Executed")[0]["size"] == 2 * E8


@pytest.mark.slow
def test_an_owner_that_closes_its_position_cannot_get_the_winner_fined(
    unhealthy: ContractEnv,
) -> None:
    close(unhealthy, "trader", 10 * E8)
    fields, sealed, leaf = award(unhealthy)
    receipt = execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    (executed,) = unhealthy.events(receipt, "Awards", "Executed")
    assert (executed["rank"], executed["size"], executed["bonus"]) == (0, 0, 0)
    assert bond(unhealthy, "keeper 0")[0] == 2 * ETHER


@pytest.mark.slow
@pytest.mark.parametrize("answer", [0, 1, 2_500])
def test_a_position_closes_at_the_awards_price_whatever_the_feed_says(
    unhealthy: ContractEnv, answer: int
) -> None:
    fields, sealed, leaf = award(unhealthy, mark=1_700 * E8, price=0)
    before = realised(unhealthy, "trader")
    set_price(unhealthy, "ETH", answer)
    execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    assert realised(unhealthy, "trader") - before == -(3_000 + 425) * USD


@pytest.mark.slow
def test_an_award_carries_its_votes_and_a_seal_is_not_sufficient(unhealthy: ContractEnv) -> None:
    fields = award_fields(unhealthy)
    leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*unhealthy.place("Awards"), **fields)
    sealed = unhealthy.seal(leaf)
    with unhealthy.reverts("seal: needs votes"):
        execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    bare = Sealed((*sealed.seal[:3], 0, 0, 0), sealed.leaves)
    for signers in (0, 2):
        with unhealthy.reverts("snapshots: bad certificate"):
            execute(unhealthy, bare, leaf, fields, sender="keeper 0", signers=signers)
    execute(unhealthy, bare, leaf, fields, sender="keeper 0", signers=3)
    assert unhealthy.call("Awards", "state", fields["task"]).value == 1


@pytest.mark.slow
def test_a_winner_can_execute_even_if_the_bonus_is_below_the_price(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy, price=451 * USD)  # the bonus is $450
    receipt = execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    bonus = unhealthy.events(receipt, "Awards", "Executed")[0]["bonus"]
    assert bonus < fields["price"]
    pot = unhealthy.call("Perps", "pot").value
    assert (
        unhealthy.call("Perps", "realised", pot).value == bonus
    )  # the whole bonus goes to the price
    assert bond(unhealthy, "keeper 0")[0] == 2 * ETHER


def test_a_voided_task_cannot_be_executed_by_any_rank(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    healed = void_task(unhealthy, fields["task"])
    assert unhealthy.events(healed, "Awards", "Voided") == [{"task": fields["task"]}]
    for actor, blocks in (("keeper 0", 0), ("keeper 1", 3)):
        unhealthy.mine(blocks)
        with unhealthy.reverts("awards: task is done"):
            execute(unhealthy, sealed, leaf, fields, sender=actor)
    assert bond(unhealthy, "keeper 0")[0] == 2 * ETHER


@pytest.mark.slow
def test_void_needs_an_attestation_of_the_same_task(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    other = unhealthy.attest("Awards", "Healed(bytes32 task)", keccak(b"other task"))
    attested = unhealthy.seal(other)
    with unhealthy.reverts("awards: invalid Merkle proof"):
        unhealthy.call("Awards", "void", attested.seal, attested.proof(other), fields["task"])
    with unhealthy.reverts("awards: invalid Merkle proof"):
        unhealthy.call("Awards", "void", sealed.seal, sealed.proof(leaf), fields["task"])
    execute(unhealthy, sealed, leaf, fields, sender="keeper 0")


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        {"task": keccak(b"x")},
        {"account": keccak(b"x")},
        {"venue": bytes(19) + b"\x01"},
        {"market": keccak(b"x")},
        {"max_size": 11 * E8},
        {"price": 0},
        {"start": 1_699_999_999},
        {"exclusive": 9},
        {"step": 1},
        {"open_at": 0},
        {"last": 2**40},
        {"lock": 0},
    ],
)
def test_an_award_with_any_field_changed_is_refused(
    unhealthy: ContractEnv, change: dict[str, Any]
) -> None:
    fields, sealed, leaf = award(unhealthy)
    with unhealthy.reverts("awards: invalid Merkle proof"):
        execute(unhealthy, sealed, leaf, {**fields, **change}, sender="keeper 0")


@pytest.mark.slow
def test_the_ranks_cannot_be_changed(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    thief = (unhealthy.actor("thief"), *fields["ranks"][1:])
    for ranks, blocks in (
        (thief, 0),
        ((unhealthy.actor("thief"),), 0),
        ((*fields["ranks"], unhealthy.actor("thief")), 8),
    ):
        unhealthy.mine(blocks)
        with unhealthy.reverts("awards: invalid Merkle proof"):
            execute(unhealthy, sealed, leaf, {**fields, "ranks": ranks}, sender="thief")


@pytest.mark.slow
def test_an_award_expires_after_its_last_second(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy, last=unhealthy.now + 20)
    unhealthy.mine(20)
    with unhealthy.anchor():
        execute(unhealthy, sealed, leaf, fields, sender="keeper 1")
    unhealthy.mine()
    for actor in ("keeper 0", "keeper 1"):
        with unhealthy.reverts("awards: award expired"):
            execute(unhealthy, sealed, leaf, fields, sender=actor)


@pytest.mark.slow
def test_only_the_awards_contract_and_the_venue_that_are_bound_work_together(
    unhealthy: ContractEnv,
) -> None:
    unhealthy.deploy("Awards", unhealthy.at["Snapshots"], alias="Far")
    near, unhealthy.at["Awards"] = unhealthy.at["Awards"], unhealthy.at["Far"]
    try:
        fields, sealed, leaf = award(unhealthy)
        unhealthy.mine(9)
        with unhealthy.reverts("awards: unknown venue"):
            execute(unhealthy, sealed, leaf, fields, sender="keeper 1")
        unhealthy.call("Far", "bind", unhealthy.at["Perps"], sender="deployer")
        # this venue trusts another Awards contract
        with unhealthy.reverts("perps: only awards"):
            execute(unhealthy, sealed, leaf, fields, sender="keeper 1")
    finally:
        unhealthy.at["Awards"] = near


@pytest.mark.slow
def test_the_permission_to_liquidate_ends_with_the_call(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    assert unhealthy.call("Awards", "permitted", fields["task"]).value is False
    assert unhealthy.call("Awards", "permitted", bytes(32)).value is False
    execute(unhealthy, sealed, leaf, fields, sender="keeper 0")
    assert unhealthy.call("Awards", "permitted", fields["task"]).value is False


@pytest.mark.slow
def test_the_bonus_receiver_cannot_be_the_liquidated_account(unhealthy: ContractEnv) -> None:
    fields, sealed, leaf = award(unhealthy)
    for receiver in (fields["account"], bytes(32)):
        with unhealthy.reverts("perps: invalid payee"):
            unhealthy.call(
                *("Awards", "execute", sealed.seal, sealed.proof(leaf), award_tuple(fields)),
                *(10 * E8, receiver),
                sender="keeper 0",
            )


@pytest.mark.slow
@pytest.mark.parametrize("side", [1, -1], ids=["long", "short"])
@pytest.mark.parametrize(
    ("held", "closed"), [(12, 4), (10, 4), (9, 3), (7, 1), (6, 0), (2, 0), (0, 0), (-10, 0)]
)
def test_an_award_closes_only_what_the_owner_has_not(
    env: ContractEnv, side: int, held: int, closed: int
) -> None:
    """Keepers saw ten ETH, and awarded four for $40. The bonus is $50 for each."""
    give_credit(env, "trader", 5_000 * USD)
    if held:
        trade(env, "trader", side * held * E8)
    fields, sealed, leaf = award(env, max_size=4 * E8, price=40 * USD, position=side * 10 * E8)
    receipt = execute(env, sealed, leaf, fields, sender="keeper 0")
    left = env.call("Perps", "position", fields["account"], fields["market"]).value[0]
    assert left == side * (held - closed) * E8
    assert env.events(receipt, "Awards", "Executed")[0]["size"] == closed * E8
    assert realised(env, "keeper 0") == closed * 40 * USD


@pytest.mark.slow
@pytest.mark.parametrize(
    "changed", [{"position": 0}, {"position": 9 * E8}, {"position": -10 * E8}, {"mark": 1}]
)
def test_a_caller_cannot_change_an_awards_position_or_price(
    unhealthy: ContractEnv, changed: dict[str, int]
) -> None:
    fields, sealed, leaf = award(unhealthy, position=10 * E8)
    with unhealthy.reverts("awards: invalid Merkle proof"):
        execute(unhealthy, sealed, leaf, fields | changed, sender="keeper 0")
    place = (unhealthy.chain, unhealthy.at["Awards"])
    lock = ("Bonds", "lock", sealed.seal, sealed.proof(leaf), *place)
    with unhealthy.reverts("bonds: invalid Merkle proof"):
        unhealthy.call(*lock, award_tuple(fields | changed))
    unhealthy.call(*lock, award_tuple(fields))
