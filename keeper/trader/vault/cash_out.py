"""Withdraw all of a balance that the account's unsettled losses and fees leave.

Keepers collect a loss once it is final, which is just before they read a request that followed the
close. A request for the whole balance would then exceed it, and never be paid.
"""

from keeper.common.amounts import DOLLAR_TOKENS
from keeper.common.errors import FlowkeeperError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div, ppm_ceil, symbol_text
from keeper.margin.marks import Unpriced
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.clearing.balances import CARRIED_LOSS
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from keeper.snapshot.reports.answers import is_priced
from keeper.trader.account.figures import RESERVE_MOVE_PPM, TOKEN_MOVE_PPM
from keeper.trader.account.statement import Missing, Statement, read_statement
from keeper.trader.account.unpaid_gains import due_gain_text, small_gain_text
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.vault import balances as vault
from keeper.trader.vault.withdrawal_payment import wait_for_payment
from keeper.trader.venue.credit import unseen_loss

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
        RefusedError: positions or unsettled losses need the balance, or the losses are unknown
            and nobody would renew the request.
    """
    if not wait:
        _require_known_debts(_read(connection, token))

    def request() -> vault.Withdrawal:
        amount, note = withdrawable(connection, chain, token)
        if note:
            connection.progress(note)
        return vault.request_withdrawal(connection, chain, token, amount, to, check=check)

    for _ in range(MAX_REQUESTS - 1 if wait else 0):
        try:
            return wait_for_payment(connection, request())
        except vault.BalanceTooLowError as error:
            connection.progress(f"{error.what}; requesting the new balance")
    return wait_for_payment(connection, request()) if wait else request()


def _require_known_debts(inputs: Statement) -> None:
    """A request above the later balance would stay open, and be paid from some later deposit."""
    if inputs.traded and Missing.DEBTS in inputs.unknown:
        raise RefusedError(
            "the account's unsettled losses are unknown, so a request for all may never be paid",
            remedy="leave out --no-wait, give an amount, or name a keeper with --api",
        )


def withdrawable(connection: Connection, chain: ChainSpec, token: Token) -> tuple[int, str]:
    """Return the amount that "all" means in one vault, and a note if tokens or gains stay.

    Raises:
        RefusedError: there is no balance, or unsettled losses need all of it.
    """
    balance = vault.whole_balance(connection, chain, token)
    inputs = _read(connection, token)
    kept = min(balance, _kept(connection, inputs, chain, token, balance))
    notes = [f"{gain} stays in the account"] if (gain := due_gain_text(inputs)) else []
    if kept:
        notes.append(
            f"{vault.amount_text(kept, token)} stays for losses and fees that are not settled"
        )
    small_gain = small_gain_text(inputs)
    if not notes:
        return balance, small_gain
    note = ", and ".join(notes)
    remedy = "repeat the command for the rest once the last trade is final"
    if kept == balance:
        raise RefusedError(note, remedy=remedy)
    return balance - kept, "; ".join(filter(None, [note, remedy, small_gain]))


def rest_text(connection: Connection, chain: ChainSpec) -> str:
    """Name the gains and a chain's tokens that a withdrawal of all has left, if there are any."""
    try:
        inputs = read_statement(connection, with_requests=False)
    except FlowkeeperError:
        return "`keeper trade account show` says whether anything is left"
    tokens = {token.asset: token for token in chain.tokens}
    rest = [
        vault.amount_text(leg.size, tokens[leg.market])
        for leg in inputs.legs
        if (leg.chain, leg.kind) == (chain.id, LegKind.COLLATERAL)
    ]
    rest += filter(None, [due_gain_text(inputs)])
    text = f"the account still has {' and '.join(rest)}; withdraw again for that" if rest else ""
    return "; ".join(filter(None, [text, small_gain_text(inputs)]))


def _read(connection: Connection, token: Token) -> Statement:
    """Read the account. For a token that pays after dollars, requests show which dollars stay."""
    return read_statement(connection, with_requests=symbol_text(token.asset) not in DOLLAR_TOKENS)


def kept_for_losses(connection: Connection, chain: ChainSpec, token: Token, balance: int) -> int:
    """Return the amount of a balance that must stay for unsettled losses and fees."""
    return _kept(connection, _read(connection, token), chain, token, balance)


def _kept(
    connection: Connection, inputs: Statement, chain: ChainSpec, token: Token, balance: int
) -> int:
    """Return the tokens for the part of the losses that the account's dollars do not pay first."""
    kept = _for_all_losses(connection, inputs, chain, token, balance)
    if not kept or symbol_text(token.asset) in DOLLAR_TOKENS:
        return kept
    assets, engine = inputs.sealed.parameters.clearing.settlement_assets, inputs.engine.live
    if token.asset in assets or Missing.REQUESTS in inputs.unknown:
        return kept
    paying = (
        leg
        for leg in inputs.after_requests().legs
        if leg.kind is LegKind.COLLATERAL and leg.market in assets and is_priced(engine.marks, leg)
    )
    paid_uusd = engine.margin(engine.rows(paying)).equity * (PPM - RESERVE_MOVE_PPM) // PPM
    paid_uusd -= sum(at.amount for at in inputs.requests if _is_waiting_loan(at))
    return max(0, kept - _tokens_for(inputs, chain, token, max(0, paid_uusd)))


def _is_waiting_loan(request: AccountRequest) -> bool:
    return (request.kind, request.state) == (RequestKind.LEND, RequestState.WAITING)


def _for_all_losses(
    connection: Connection, inputs: Statement, chain: ChainSpec, token: Token, balance: int
) -> int:
    debts = {leg.chain: -leg.quote for leg in inputs.legs if not leg.size and leg.quote < 0}
    recent = {
        venue: max(unseen_loss(connection, connection.chain(venue)), -inputs.recent_result(venue))
        for venue in inputs.traded
    }
    owed = sum(max(recent.get(venue, 0), debts.get(venue, 0)) for venue in {*recent, *debts})
    if not any(recent.values()):  # a final debt cannot grow, and may be too small to collect
        return _tokens_for(inputs, chain, token, owed) if owed else 0
    # Keepers collect a smaller loss only once the account has no position.
    minimum = max(terms.transfer_minimum for terms in inputs.engine.parameters.chains)
    owed += max(minimum, CARRIED_LOSS) if minimum else 0
    return _tokens_for(inputs, chain, token, owed) + ppm_ceil(balance, RESERVE_PPM)


def _tokens_for(inputs: Statement, chain: ChainSpec, token: Token, owed_uusd: int) -> int:
    """Return the amount that secures a debt after its haircut and a fall of its price."""
    try:
        rate = inputs.engine.live.marks.rate(
            Leg(chain.id, chain.vault, token.asset, LegKind.COLLATERAL, 1)
        )
    except Unpriced:  # keepers collect no token that has no price
        return 0
    is_dollar = symbol_text(token.asset) in DOLLAR_TOKENS
    kept_ppm = PPM - (RESERVE_MOVE_PPM if is_dollar else TOKEN_MOVE_PPM)
    return ceil_div(
        owed_uusd * PPM * PPM * rate.divisor, kept_ppm * (rate.weight or PPM) * rate.price
    )
