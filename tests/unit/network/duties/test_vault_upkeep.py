"""Members finish queued withdrawals, move balances to a successor vault, and pass on fees."""

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from keeper.chain.index.table import IndexedLog
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.perps import REALISED_TOPIC
from keeper.contracts.records.positions import pot_account
from keeper.contracts.records.vault import (
    BALANCE_TOPIC,
    QUEUED_TOPIC,
    SUCCESSOR_TOPIC,
    WITHDRAW_REQUESTED_TOPIC,
)
from keeper.network.duties.due_calls.call import KINDS
from keeper.network.duties.due_calls.upkeep import MOVE_DELAY_S, min_pot
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.veto import _CODEC
from keeper.snapshot.committee.governance import STATE_KEY, GovernanceState
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.derive import genesis
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.models.clearing import NETWORK, USD, USDC, A, B, ClearingEnv, address

READY, VAULT = 1_000, address(A, "Vault")
TOKEN = next(one.address for one in NETWORK.chain(A).tokens if one.asset == USDC)
TURN_S = 4
LEAF = b"\x08" * 32


def log(topic: bytes, first_topic: bytes, *rest: bytes, data: tuple[int, ...]) -> IndexedLog:
    topics = (topic, *(part.rjust(32, b"\0") for part in (first_topic, *rest)))
    return IndexedLog(VAULT, topics, b"".join(n.to_bytes(32, "big") for n in data))


def holding(*accounts: bytes, amount: int = 5 * USD) -> list[IndexedLog]:
    return [log(BALANCE_TOPIC, account, TOKEN, data=(amount,)) for account in accounts]


ACCOUNT, SUCCESSOR = bytes(31) + b"\1", log(SUCCESSOR_TOPIC, b"\7" * 20, data=(READY,))


def sent(logs, seconds=60, me=0, now=READY, rules=None, result=0):
    """Return the transactions that a member begins. None of them is mined."""
    setting = ClearingEnv().setting
    first, prices = genesis(setting), {USDC: AgreedPrice(USDC, 10**8, False)}
    state = replace(first.state, prices=prices, rules={**first.state.rules, **(rules or {})})
    chain = StubChain([SUCCESSOR, *logs], len(logs) + 1, now, mines=False, result=result)
    clock = MockClock(autojump_threshold=0)
    return trio.run(
        run_member, setting, chain, seconds, replace(first, state=state), me, clock=clock
    )


@pytest.mark.slow
@pytest.mark.parametrize("me", range(4))
def test_members_try_in_turn(me):
    assert len(sent(holding(ACCOUNT), max(1, me * TURN_S - 1), me)) == (me == 0)
    (request,) = sent(holding(ACCOUNT), me * TURN_S + 1, me)
    assert (request.to, request.chain) == (VAULT, A)


def test_nothing_moves_before_the_delay_is_over():
    assert not sent(holding(ACCOUNT), now=READY - 1)


def test_a_balance_below_the_transfer_minimum_stays():
    assert not sent(holding(ACCOUNT, amount=9_999))


def test_pending_payments_come_first_for_a_limited_time():
    logs = [*holding(ACCOUNT), log(WITHDRAW_REQUESTED_TOPIC, ACCOUNT, TOKEN, data=(USD, 7, 1))]
    assert not sent(logs, MOVE_DELAY_S - 1)
    assert len(sent(logs, MOVE_DELAY_S + 1)) == 1


@pytest.mark.slow
def test_unmined_calls_on_one_chain_take_no_place_of_another():
    most = KINDS["move"].concurrent
    token = next(one.address for one in NETWORK.chain(B).tokens if one.asset == USDC)
    other = [SUCCESSOR, log(BALANCE_TOPIC, ACCOUNT, token, data=(5 * USD,))]
    logs = holding(*(number.to_bytes(32) for number in range(most + 5)))
    logs += [replace(one, address=address(B, "Vault")) for one in other]
    assert sorted(request.chain for request in sent(logs)) == [A] * most + [B]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("made", "now", "calls"), [(LEAF, 50, 1), (LEAF, 49, 0), (bytes(32), 50, 0)]
)
def test_queued_decisions_are_finished_after_their_delay(made, now, calls):
    queued = log(QUEUED_TOPIC, LEAF, ACCOUNT, data=(int.from_bytes(TOKEN), 7, 50))
    assert len(sent([queued], now=now, rules={"stop": _CODEC.encode((made,))})) == calls


def test_the_transfer_minimum_follows_governance():
    initial = Parameters.devnet([ChainId(A), ChainId(B)])
    raised = replace(initial, clearing=replace(initial.clearing, transfer_minimum=6 * USD))
    assert not sent(holding(ACCOUNT), rules={STATE_KEY: GovernanceState(raised.encode()).encode()})


@pytest.mark.parametrize(("amount", "moves"), [(6 * USD - 1, 0), (6 * USD, 1)])
def test_a_balance_moves_only_if_it_is_worth_the_gas_of_its_chain(amount, moves):
    base = Parameters.devnet([ChainId(A), ChainId(B)])
    chains = tuple(replace(chain, transfer_minimum=6 * USD) for chain in base.margin.chains)
    state = GovernanceState(replace(base, margin=replace(base.margin, chains=chains)).encode())
    assert len(sent(holding(ACCOUNT, amount=amount), rules={STATE_KEY: state.encode()})) == moves


@pytest.mark.slow
@pytest.mark.parametrize(("final", "head", "calls"), [(0, 0, 1), (-1, 0, 0), (0, -1, 0)])
def test_a_pot_is_split_if_it_is_worth_the_gas_and_no_member_has_split_it(final, head, calls):
    least, venue = min_pot(ClearingEnv().parameters), address(B, "Perps")
    pot = log(REALISED_TOPIC, pot_account(NETWORK, venue), data=(least + final,))
    requests = sent([replace(pot, address=venue)], result=least + head)
    assert [(one.to, one.data) for one in requests] == [
        (venue, encode_call("Perps", "distribute"))
    ] * calls
