"""A leg repays debt, and no pool, token or receiver can prevent the leg from completing."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts import encode_call, leaves
from keeper.contracts.records.escrow import Flow, FlowLeg, FlowTerms
from tests.support.contracts import EPOCH, NETWORK, ZERO, ContractEnv, Receipt, Reverted

HOSTILE = Path(__file__).parents[1] / "hostile"
HONEST, PAUSED, BURNS, IDLE, HALF, CALLS, GREEDY, _, GIVES = range(9)
TOKENS = ("DevToken", "OddToken")


@pytest.fixture
def bank(env: ContractEnv) -> ContractEnv:
    """A pool, with a Repay for it."""
    env.deploy_source("Lender", HOSTILE / "Lender.vy")
    env.deploy("Repay", env.at["Lender"])
    for token in ("OddToken", "PickyToken", "ReentrantToken"):
        env.deploy_source(token, HOSTILE / f"{token}.vy")
    env.deploy_source("FeeToken", HOSTILE / "FeeToken.vy", 1)
    return env


def lend(bank: ContractEnv, token: str, debt: int, actor: str = "debtor") -> None:
    bank.call("Lender", "lend", bank.at[token], bank.actor(actor), debt)


def behave(bank: ContractEnv, how: int, target: bytes = ZERO, data: bytes = b"") -> None:
    bank.call("Lender", "behave", how, target, data)


def mint_and_approve(bank: ContractEnv, token: str, amount: int) -> None:
    bank.call(token, "mint", bank.actor("payer"), amount)
    bank.call(token, "approve", bank.at["Repay"], amount, sender="payer")


def deliver(
    bank: ContractEnv, token: str, amount: int, actor: str = "debtor", gas: int | None = None
) -> Receipt:
    args = (word(bank.actor(actor)), bank.at[token], amount)
    return bank.call("Repay", "deposit_for", *args, sender="payer", gas=gas)


def repay(bank: ContractEnv, token: str, amount: int, actor: str = "debtor") -> Receipt:
    mint_and_approve(bank, token, amount)
    return deliver(bank, token, amount, actor)


def token_balance(bank: ContractEnv, token: str, actor: str = "debtor") -> int:
    address = bank.at[actor] if actor in bank.at else bank.actor(actor)
    return int(bank.call(token, "balanceOf", address).value)


def debt(bank: ContractEnv, token: str, actor: str = "debtor") -> int:
    return int(bank.call("Lender", "debts", bank.at[token], bank.actor(actor)).value)


def amounts(bank: ContractEnv, token: str) -> tuple[int, int, int]:
    """Return the debt, the debtor's balance and the lender's balance."""
    return debt(bank, token), token_balance(bank, token), token_balance(bank, token, "Lender")


def owed(bank: ContractEnv, token: str, actor: str = "debtor") -> int:
    return int(bank.call("Repay", "owed", bank.actor(actor), bank.at[token]).value)


def repaid_and_surplus(bank: ContractEnv, receipt: Receipt) -> tuple[int, int]:
    (event,) = bank.events(receipt, "Repay", "Repaid")
    return event["repaid"], event["rest"]


def allowance(bank: ContractEnv, token: str) -> int:
    return int(bank.call(token, "allowance", bank.at["Repay"], bank.at["Lender"]).value)


def is_clean(bank: ContractEnv, token: str) -> bool:
    """Return whether Repay holds no tokens and the pool has no allowance left."""
    return (token_balance(bank, token, "Repay"), allowance(bank, token)) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("token", TOKENS)
def test_debt_is_repaid_and_the_surplus_goes_to_the_debtor(bank: ContractEnv, token: str) -> None:
    lend(bank, token, 100)
    assert repaid_and_surplus(bank, repay(bank, token, 70)) == (70, 0)
    assert amounts(bank, token) == (30, 0, 70)
    assert repaid_and_surplus(bank, repay(bank, token, 50)) == (30, 20)
    assert amounts(bank, token) == (0, 20, 100)
    assert is_clean(bank, token)


def test_only_the_debt_of_the_named_address_is_repaid(bank: ContractEnv) -> None:
    lend(bank, "DevToken", 100, "other")
    assert repaid_and_surplus(bank, repay(bank, "DevToken", 70)) == (0, 70)
    assert (debt(bank, "DevToken", "other"), token_balance(bank, "DevToken")) == (100, 70)


@pytest.mark.slow
@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("how", [PAUSED, IDLE, GREEDY])
def test_the_debtor_gets_the_funds_if_the_pool_rejects_them(
    bank: ContractEnv, token: str, how: int
) -> None:
    lend(bank, token, 100)
    behave(bank, how)
    assert repaid_and_surplus(bank, repay(bank, token, 70)) == (0, 70)
    assert amounts(bank, token) == (100, 70, 0)
    assert is_clean(bank, token)
    behave(bank, HONEST)
    assert repaid_and_surplus(bank, repay(bank, token, 70)) == (70, 0)


@pytest.mark.parametrize("token", TOKENS)
def test_the_repaid_amount_is_measured_and_not_taken_from_the_pools_answer(
    bank: ContractEnv, token: str
) -> None:
    lend(bank, token, 100)
    behave(bank, HALF)
    assert repaid_and_surplus(bank, repay(bank, token, 70)) == (35, 35)
    assert amounts(bank, token) == (65, 35, 35)
    assert is_clean(bank, token)


def test_a_pool_that_sends_tokens_back_does_not_block_the_leg(bank: ContractEnv) -> None:
    lend(bank, "DevToken", 100)
    bank.call("DevToken", "mint", bank.at["Lender"], 1)
    behave(bank, GIVES)
    assert repaid_and_surplus(bank, repay(bank, "DevToken", 70)) == (0, 70)
    assert token_balance(bank, "DevToken", "Repay") == 1, "nobody's"


def test_a_pool_cannot_reenter(bank: ContractEnv) -> None:
    debtor, token = bank.actor("debtor"), bank.at["PickyToken"]
    bank.call("PickyToken", "refuse", debtor, 0)
    repay(bank, "PickyToken", 30)
    bank.call("PickyToken", "refuse", ZERO, 0)
    lend(bank, "PickyToken", 100)
    collect = encode_call("Repay", "collect", debtor, token)
    behave(bank, CALLS, bank.at["Repay"], collect)
    assert repaid_and_surplus(bank, repay(bank, "PickyToken", 70)) == (70, 0)
    assert bank.call("Lender", "successes").value == 0
    assert owed(bank, "PickyToken") == 30
    bank.call("Repay", "collect", debtor, token)  # the same call succeeds without reentrancy


def test_a_token_cannot_reenter(bank: ContractEnv) -> None:
    token = bank.at["ReentrantToken"]
    lend(bank, "ReentrantToken", 100)
    bank.call("ReentrantToken", "mint", token, 2)
    bank.call("ReentrantToken", "approve_own", bank.at["Repay"], 2)
    again = encode_call("Repay", "deposit_for", word(bank.actor("thief")), token, 1)
    mint_and_approve(bank, "ReentrantToken", 130)
    bank.call("ReentrantToken", "arm", bank.at["Repay"], again)
    assert repaid_and_surplus(bank, deliver(bank, "ReentrantToken", 130)) == (100, 30)
    assert bank.call("ReentrantToken", "tries").value == 3
    assert bank.call("ReentrantToken", "successes").value == 0
    assert token_balance(bank, "ReentrantToken", "thief") == 0
    assert is_clean(bank, "ReentrantToken")
    bank.call("ReentrantToken", "poke")
    assert bank.call("ReentrantToken", "successes").value == 1, "by itself it goes through"


@pytest.mark.slow
@pytest.mark.parametrize("how", range(3), ids=["reverts", "says no", "burns gas"])
def test_a_transfer_that_the_token_refuses_is_recorded_as_owed(bank: ContractEnv, how: int) -> None:
    debtor = bank.actor("debtor")
    bank.call("PickyToken", "refuse", debtor, how)
    lend(bank, "PickyToken", 100)
    receipt = repay(bank, "PickyToken", 130)
    assert repaid_and_surplus(bank, receipt) == (100, 30)
    (event,) = bank.events(receipt, "Repay", "Owed")
    assert (event["who"], event["amount"]) == ("0x" + debtor.hex(), 30)
    repay(bank, "PickyToken", 12)  # no debt: all of it
    assert (owed(bank, "PickyToken"), token_balance(bank, "PickyToken", "Repay")) == (42, 42)
    # One receiver's claim does not affect another's.
    assert repaid_and_surplus(bank, repay(bank, "PickyToken", 5, "other")) == (0, 5)
    assert token_balance(bank, "PickyToken", "other") == 5
    with bank.reverts("repay: token refused"):
        bank.call("Repay", "collect", debtor, bank.at["PickyToken"])
    with bank.reverts("repay: nothing owed"):
        bank.call("Repay", "collect", bank.actor("other"), bank.at["PickyToken"])
    bank.call("PickyToken", "refuse", ZERO, 0)
    bank.call("Repay", "collect", debtor, bank.at["PickyToken"])
    assert (token_balance(bank, "PickyToken"), owed(bank, "PickyToken")) == (42, 0)
    assert is_clean(bank, "PickyToken")
    with bank.reverts("repay: nothing owed"):
        bank.call("Repay", "collect", debtor, bank.at["PickyToken"])


def test_a_transfer_that_fails_silently_is_recorded_as_owed(bank: ContractEnv) -> None:
    bank.call("OddToken", "behave", 3, ZERO)
    assert repaid_and_surplus(bank, repay(bank, "OddToken", 30)) == (0, 30)
    assert (owed(bank, "OddToken"), token_balance(bank, "OddToken")) == (30, 0)
    with bank.reverts("repay: token refused"):
        bank.call("Repay", "collect", bank.actor("debtor"), bank.at["OddToken"])
    bank.call("OddToken", "behave", 0, ZERO)
    bank.call("Repay", "collect", bank.actor("debtor"), bank.at["OddToken"])
    assert (owed(bank, "OddToken"), token_balance(bank, "OddToken")) == (0, 30)


def test_a_token_that_may_not_be_approved_goes_to_the_debtor(bank: ContractEnv) -> None:
    lend(bank, "OddToken", 100)
    bank.call("OddToken", "behave", 2, bank.at["Lender"])
    assert repaid_and_surplus(bank, repay(bank, "OddToken", 70)) == (0, 70)
    bank.call("OddToken", "behave", 0, ZERO)
    assert repaid_and_surplus(bank, repay(bank, "OddToken", 70)) == (70, 0)


def test_a_token_whose_allowance_cannot_be_reset_does_not_block_the_leg(bank: ContractEnv) -> None:
    lend(bank, "OddToken", 100)
    bank.call("OddToken", "behave", 1, ZERO)
    behave(bank, PAUSED)
    assert repaid_and_surplus(bank, repay(bank, "OddToken", 70)) == (0, 70)
    assert allowance(bank, "OddToken") == 70
    behave(bank, HONEST)  # the old allowance remains and is sufficient
    assert repaid_and_surplus(bank, repay(bank, "OddToken", 60)) == (60, 0)


def test_only_the_amount_actually_received_is_used(bank: ContractEnv) -> None:
    lend(bank, "FeeToken", 100)
    assert repaid_and_surplus(bank, repay(bank, "FeeToken", 70)) == (69, 0)
    bank.call("DevToken", "mint", bank.at["Repay"], 1_000)  # a donation is ignored
    lend(bank, "DevToken", 100)
    assert repaid_and_surplus(bank, repay(bank, "DevToken", 70)) == (70, 0)
    bank.call("OddToken", "behave", 4, ZERO)
    with bank.reverts("repay: no tokens received"):
        repay(bank, "OddToken", 70)
    with bank.reverts("repay: no tokens received"):
        repay(bank, "DevToken", 0)
    bank.call("PickyToken", "mint", bank.actor("payer"), 5)
    with pytest.raises(Reverted):  # nothing is approved
        deliver(bank, "PickyToken", 5)


def test_an_account_that_is_not_a_valid_address_is_refused(bank: ContractEnv) -> None:
    bank.call("DevToken", "mint", bank.actor("payer"), 5)
    bank.call("DevToken", "approve", bank.at["Repay"], 5, sender="payer")
    for bad in (bytes(32), b"\x01" + bytes(31), word(bank.at["Repay"])):
        with bank.reverts("repay: not an address"):
            bank.call("Repay", "deposit_for", bad, bank.at["DevToken"], 5, sender="payer")


def test_the_pool_must_be_a_contract(bank: ContractEnv) -> None:
    assert bank.call("Repay", "pool").value == "0x" + bank.at["Lender"].hex()
    with pytest.raises(Exception, match="repay: no pool"):
        bank.deploy("Repay", bank.actor("nobody"), alias="Another")


@pytest.mark.parametrize(("how", "step"), [(HONEST, 2_000), (BURNS, 10_000)])
@pytest.mark.usefixtures("py_evm")
@pytest.mark.slow
def test_no_gas_limit_makes_a_leg_skip_the_repayment(
    bank: ContractEnv, how: int, step: int
) -> None:
    lend(bank, "OddToken", 10_000)
    behave(bank, how)
    mint_and_approve(bank, "OddToken", 10_000)
    for gas in range(20_000, 200_000, step):
        with suppress(Reverted):
            deliver(bank, "OddToken", 10, gas=gas)
    assert token_balance(bank, "OddToken") == 0
    assert (debt(bank, "OddToken") < 10_000) == (how == HONEST)


def test_a_pool_that_reverts_without_a_reason_is_bypassed(bank: ContractEnv) -> None:
    bank.deploy("Repay", bank.at["DevToken"])  # this "pool" has no `repay`
    assert repaid_and_surplus(bank, repay(bank, "OddToken", 10)) == (0, 10)
    assert token_balance(bank, "OddToken") == 10


def in_escrow(bank: ContractEnv, token: str, amount: int, deposit: int) -> Callable[[], Receipt]:
    """Commit a leg of the payer into Repay, and return what pays it."""
    bank.deploy("Escrow", bank.at["Snapshots"], 1_000)
    leg = FlowLeg(
        chain=ChainId(bank.chain),
        escrow=bank.at["Escrow"],
        payer=bank.actor("payer"),
        token=bank.at[token],
        amount=amount,
        receiver=word(bank.actor("debtor")),
        deposit=deposit,
        vault=bank.at["Repay"],
    )
    bank.call(token, "mint", leg.payer, amount + deposit)
    bank.call(token, "approve", leg.escrow, amount + deposit, sender="payer")
    flow = Flow.of(NETWORK, FlowTerms(EPOCH, 0, bank.now + 100, bank.now + 1_000), [leg])
    bank.call("Escrow", "prepare", *flow.entry(0), sender="payer")
    place = bank.place("Escrow")
    leaf = leaves.FLOW_OUTCOME.leaf(*place, flow=flow.id, outcome=1, late=0)
    bank.call("Escrow", "settle", *bank.proven(leaf), flow.id, 1, 0)
    return partial(bank.call, "Escrow", "pay", flow.id, flow.legs[0].struct)


@pytest.mark.slow
@pytest.mark.parametrize("how", [HONEST, PAUSED, IDLE, HALF, CALLS, GREEDY])
@pytest.mark.parametrize("refused", [False, True])
def test_a_committed_leg_completes_despite_a_hostile_pool_or_token(
    bank: ContractEnv, how: int, refused: bool
) -> None:
    debtor = bank.actor("debtor")
    pay = in_escrow(bank, "PickyToken", 130, deposit=7)
    lend(bank, "PickyToken", 100)
    behave(bank, how, bank.at["Escrow"], b"")
    if refused:
        bank.call("PickyToken", "refuse", debtor, 2)
    pay()
    repaid = {HONEST: 100, HALF: 50, CALLS: 100}.get(how, 0)
    assert debt(bank, "PickyToken") == 100 - repaid
    assert token_balance(bank, "PickyToken", "Lender") == repaid
    rest = 130 - repaid
    assert (token_balance(bank, "PickyToken"), owed(bank, "PickyToken")) == (
        (0, rest) if refused else (rest, 0)
    )
    pay()  # and the deposit is back
    assert token_balance(bank, "PickyToken", "payer") == 7
