"""Count the cancelled and replaced withdrawals that keepers can still deduct from the health.

Keepers grant a request when it is final, even if it has been cancelled since. They deduct it until
its end is final. A cancellation counts sooner, but only if enough members can report it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from keeper.common.abi import word
from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol_text
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.flows.vault_limits import amount_text
from keeper.settings.network import Token
from keeper.settings.waits import DECISION_S, wait_text
from keeper.snapshot.queries.outcomes import RequestState
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.figures import Statement
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.connection.waits import waits_on


class _EndedRequest(NamedTuple):
    """`block` is that of its end, or the cut if that is unknown."""

    amount: int
    block: int
    may_be_granted: bool


def cancelled_withdrawals(connection: Connection, statement: Statement) -> tuple[Statement, str]:
    """Return the statement without those tokens, and a warning if there are any."""
    if not statement.state.positions:
        return statement, ""
    after, amounts, longest_s = statement, [], 0
    for leg in statement.newest.legs:
        if leg.kind is not LegKind.COLLATERAL or leg.chain not in statement.sealed.cut:
            continue
        token = connection.token(connection.chain(leg.chain), symbol_text(leg.market))
        amount, left_s = _deduction(connection, statement, leg, token)
        if amount:
            after = after.without(leg.chain, leg.venue, leg.market, amount)
            amounts.append(amount_text(amount, token))
            longest_s = max(longest_s, left_s)
    if not amounts:
        return statement, ""
    warning = (
        f"keepers can still deduct a cancelled or replaced withdrawal of {' and '.join(amounts)}"
        f" for up to {wait_text(longest_s)}"
    )
    if margin := after.margin():
        warning += f", and then liquidate by a health of {health_text(margin.health_ppm)}"
    return after, warning


def _deduction(
    connection: Connection, statement: Statement, balance: Leg, token: Token
) -> tuple[int, int]:
    """Return the most that keepers can deduct from one balance, and for how many seconds."""
    deducted = longest_s = 0
    for ended in _ended_requests(statement, balance, token):
        amount = ended.amount
        left_s = _left_s(connection, statement, balance, ended.block)
        if left_s <= 0 or amount > balance.size:
            continue
        after = statement.without(balance.chain, balance.venue, balance.market, amount)
        if ended.may_be_granted or not after.missing({}):
            deducted, longest_s = max(deducted, amount), max(longest_s, left_s)
    return deducted, longest_s


def _ended_requests(statement: Statement, balance: Leg, token: Token) -> Iterator[_EndedRequest]:
    """Yield the requests for one balance that have ended without a payment, oldest first."""
    sealed, chain = statement.sealed, balance.chain
    cut, amount, may_be_granted = sealed.cut[chain], 0, False
    place = chain, hex_of(balance.venue), symbol_text(token.asset)
    for request in sealed.requests or ():
        if (request.chain, request.vault, request.token) == place:
            amount, may_be_granted = request.amount, request.state is RequestState.ACCEPTED
    logs = statement.events.get(chain)
    topics = WITHDRAW_REQUESTED_TOPIC, word(token.address)
    for log in logs.since(0 if sealed.requests is None else cut + 1) if logs else ():
        if (log.address, log.topics[::2]) == (balance.venue, topics):
            requested, receiver = unsigned(log.data, 0), unsigned(log.data, 1)
            if amount and (requested or not receiver):  # a payment logs 0 with its receiver
                yield _EndedRequest(amount, log.block.number, may_be_granted)
            amount, may_be_granted = requested, log.block.number <= cut


def _left_s(connection: Connection, statement: Statement, balance: Leg, block: int) -> int:
    """Return how long keepers can deduct a request that has ended in a block."""
    chain, sealed = connection.chain(balance.chain), statement.sealed
    blocks = block - sealed.cut[chain.id]
    if blocks <= 0:
        return 0
    waits = waits_on(connection, chain.id)
    depth, head = max(1, chain.finality_depth), statement.heads[chain.id].number
    age_s = (head - block) * waits.final_s // depth
    # The second time is longer while finality lags.
    return max(waits.longest_final_s - age_s, blocks * waits.final_s // depth) + DECISION_S
