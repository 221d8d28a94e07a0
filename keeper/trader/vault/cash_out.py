"""Size a withdrawal of all that positions, losses and fees leave, and name the rest.

Keepers collect a loss once it is final, which is just before they read a request that followed the
close. A request for the whole balance would then exceed it, and never be paid.
"""

from keeper.common.errors import FlowkeeperError
from keeper.common.legs import LegKind
from keeper.common.units import ChainId, symbol_text
from keeper.settings.network import ChainSpec, Token
from keeper.trader.account.statement import Missing, Statement, read_statement
from keeper.trader.account.unpaid_gains import due_gain_text, small_gain_text
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.vault import balances as vault


def require_known_debts(statement: Statement) -> None:
    """Refuse a request for all that nobody would renew if keepers first collect an unknown loss.

    It would stay open, and be paid from some later deposit.
    """
    if statement.traded and Missing.DEBTS in statement.unknown:
        raise RefusedError(
            "the account's unsettled losses are unknown, so a request for all may never be paid",
            remedy="leave out --no-wait, give an amount, or name a keeper with --api",
        )


def withdrawable(statement: Statement, chain: ChainId, token: Token) -> tuple[int, str]:
    """Return the amount that "all" means in one vault, and a note if tokens or gains stay.

    Raises:
        RefusedError: there is no balance, or all of it is needed.
    """
    name = symbol_text(token.asset)
    if not any(balances := [leg.size for leg in statement.balances(chain, name)]):
        raise RefusedError(f"the account has no {name} on chain {chain}")
    amount = statement.withdrawable(chain, token.asset)
    note = staying_text(statement, max(balances) - amount, token)
    if elsewhere := sum(balances) - max(balances):
        rest = f"{vault.amount_text(elsewhere, token)} stays in another vault; withdraw again"
        note = "; ".join(filter(None, [note, rest]))
    if not amount:
        raise RefusedError(note)
    return amount, note


def staying_text(statement: Statement, kept: int, token: Token) -> str:
    """Name the tokens and gains that the largest withdrawal leaves, if there are any."""
    notes = [f"{gain} stays in the account"] if (gain := due_gain_text(statement)) else []
    if kept:
        notes.append(f"{vault.amount_text(kept, token)} stays for {vault.needed_text(statement)}")
    is_settling = notes and not statement.state.positions
    remedy = "withdraw the rest once the last trade is final" if is_settling else ""
    return "; ".join(filter(None, [", and ".join(notes), remedy, small_gain_text(statement)]))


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
    remedy = "" if inputs.state.positions else "; withdraw again for that"
    text = f"the account still has {' and '.join(rest)}{remedy}" if rest else ""
    return "; ".join(filter(None, [text, small_gain_text(inputs)]))
