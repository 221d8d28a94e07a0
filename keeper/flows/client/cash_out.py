"""Withdraw all of a balance that the account's unsettled losses and fees leave.

Keepers collect a loss once it is final, which is just before they read a request that followed the
close. A request for the whole balance would then exceed it, and never be paid.
"""

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div, ppm_ceil
from keeper.flows.client import vault
from keeper.flows.client.account import MarginInputs, read_account
from keeper.flows.client.connection import Connection
from keeper.flows.client.credit import unseen_loss
from keeper.flows.client.errors import RefusedError
from keeper.margin.marks import Unpriced
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.clearing.balances import CARRIED_LOSS

RESERVE_PPM = 1_000
"""The share of the balance that stays after a recent trade, for its last borrowing fee."""
MAX_REQUESTS = 3
"""The request is renewed if keepers collect a loss that was already final, which takes seconds."""


def withdraw_all(
    connection: Connection,
    chain: ChainSpec,
    token: Token,
    to: bytes,
    *,
    check: bool,
    wait: bool,
) -> vault.Withdrawal:
    """Request what can leave one vault, and with `wait` see it paid.

    Raises:
        RefusedError: positions or unsettled losses need the balance.
    """

    def request() -> vault.Withdrawal:
        balance = vault.whole_balance(connection, chain, token)
        kept = min(balance, kept_for_losses(connection, chain, token, balance))
        if kept:
            note = (
                f"{vault.amount_text(kept, token)} stays for losses and fees that are not settled"
            )
            remedy = "repeat the command for the rest once the last trade is final"
            if kept == balance:
                raise RefusedError(note, remedy=remedy)
            connection.progress(f"{note}; {remedy}")
        return vault.request_withdrawal(connection, chain, token, balance - kept, to, check=check)

    for _ in range(MAX_REQUESTS - 1 if wait else 0):
        try:
            return vault.wait_for_payment(connection, request())
        except vault.BalanceTooLowError as error:
            connection.progress(f"{error.what}; requesting the new balance")
    return vault.wait_for_payment(connection, request()) if wait else request()


def kept_for_losses(connection: Connection, chain: ChainSpec, token: Token, balance: int) -> int:
    """Return the amount of a balance that must stay for unsettled losses and fees."""
    inputs = read_account(connection)
    results = {leg.chain: leg.quote for leg in inputs.legs if not leg.size}
    recent = sum(
        max(unseen_loss(connection, connection.chain(venue)), -results.get(venue, 0))
        for venue in inputs.traded
    )
    if not recent:
        return 0
    # Keepers collect a smaller loss only once the account has no position.
    minimum = max(terms.transfer_minimum for terms in inputs.engine.parameters.chains)
    owed = recent + (max(minimum, CARRIED_LOSS) if minimum else 0)
    return _tokens_for(inputs, chain, token, owed) + ppm_ceil(balance, RESERVE_PPM)


def _tokens_for(inputs: MarginInputs, chain: ChainSpec, token: Token, owed_uusd: int) -> int:
    """Return the amount that secures a debt after its haircut and a move of 1 %."""
    try:
        rate = inputs.engine.live.marks.rate(
            Leg(chain.id, chain.vault, token.asset, LegKind.COLLATERAL, 1)
        )
    except Unpriced:  # keepers collect no token that has no price
        return 0
    return ceil_div(101 * owed_uusd * PPM * rate.divisor, 100 * (rate.weight or PPM) * rate.price)
