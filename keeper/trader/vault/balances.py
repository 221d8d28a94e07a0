"""Deposit into and withdraw from a vault, the contract that holds a chain's collateral.

An upgrade adds a successor vault, so a chain can have several. An owner can have several margin
accounts, and `connection.index` is the number of the one in use.
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from eth_utils.address import to_checksum_address

from keeper.common.errors import FlowkeeperError, UnreachableError
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import encode_call, topic
from keeper.contracts.records.events import unsigned
from keeper.flows.vault_limits import DUST, delay_text, too_large_text
from keeper.flows.vault_limits import amount_text as amount_text
from keeper.margin.withdrawal_limits import largest_payment
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.dust import DUST_UUSD
from keeper.snapshot.queries.outcomes import Refusal, RequestKind
from keeper.trader.account.cancelled_withdrawals import cancelled_withdrawals
from keeper.trader.account.figure_text import offer_text
from keeper.trader.account.newest import vaults
from keeper.trader.account.queued_releases import limits_of
from keeper.trader.account.statement import Missing, Statement, read_statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.receiver import check_wallet_exists
from keeper.trader.connection.session import Connection, ContractCall, MinedTransaction, hex_of
from keeper.trader.venue.credit import lower_credit, without_unused
from keeper.trader.venue.trigger_review import danger_texts


class BalanceTooLowError(RefusedError):
    """The vault holds less than a withdrawal asks for."""


class AboveLimitError(RefusedError):
    """A request is larger than any payment that the circuit breaker allows."""


@dataclass(frozen=True, slots=True)
class Withdrawal:
    """A withdrawal. `state` is "requested" or "paid"; `amount` is in the token's smallest unit."""

    chain: ChainId
    vault: str
    token: str
    amount: int
    to: str
    transaction: str
    block: int
    nonce: int
    state: str = "requested"


def check_wallet(connection: Connection, chain: ChainSpec, token: Token, amount: int) -> None:
    """Refuse to spend more than the wallet holds.

    Raises:
        RefusedError: the wallet holds less than `amount`.
    """
    balance = connection.token_balance(chain.id, token)
    if balance < amount:
        held = f"{offer_text(balance, token.decimals)} {symbol_text(token.asset)}"
        raise RefusedError(
            f"the wallet holds {held}, not {amount_text(amount, token)}",
            where=f"chain {chain.id}",
            remedy=f"fund {to_checksum_address(connection.owner)}; on a devnet, run"
            " `keeper devnet fund ADDRESS`",
        )


def paying_calls(
    connection: Connection, chain: ChainSpec, token: Token, amount: int, call: ContractCall
) -> list[ContractCall]:
    """Return a call that takes tokens from the wallet, after the approvals that it needs.

    Raises:
        RefusedError: the wallet holds too little, and no interrupted attempt has spent the amount.
    """
    if not connection.resumes(chain.id, [call]):
        check_wallet(connection, chain, token, amount)
    return [*connection.approval(chain.id, token.address, call.to, amount), call]


def check_depositor(connection: Connection, chain: ChainSpec) -> None:
    """Refuse the deposit of a contract wallet that does not exist on every chain.

    Another chain's outage must not prevent an addition to the collateral on this one.
    """
    try:
        check_wallet_exists(connection)
    except UnreachableError:
        if not any(largest_balance(connection, chain, token)[0] for token in chain.tokens):
            raise


def deposit(connection: Connection, chain: ChainSpec, token: Token, amount: int) -> str:
    """Approve and deposit tokens, and return the deposit's transaction hash."""
    vault = vaults(connection, chain)[-1]
    data = encode_call("Vault", "deposit", connection.index, token.address, amount)
    calls = paying_calls(connection, chain, token, amount, ContractCall(vault, data))
    return connection.send(chain.id, calls, f"deposit {amount_text(amount, token)}").transaction


def largest_balance(connection: Connection, chain: ChainSpec, token: Token) -> tuple[int, bytes]:
    """Return the account's largest balance among a chain's vaults, and that vault."""
    arguments = ("Vault", "balance_of", connection.account, token.address)
    return max(
        (int(connection.read(chain.id, vault, *arguments)[0]), vault)
        for vault in vaults(connection, chain)
    )


def holds_only_dust(statement: Statement) -> bool:
    """Return whether the rules ignore the account, because each of its balances is too small."""
    if Missing.COINS in statement.unknown:
        return False
    values = [balance.value_uusd for balance in statement.state.balances if balance.deposited]
    has_only_balances = len(values) == len(statement.legs) > 0
    least = DUST_UUSD * 99 // 100  # a dollar token's price varies a little
    return has_only_balances and all(value is not None and value < least for value in values)


def after_withdrawal(statement: Statement, chain: ChainId, token: Token, amount: int) -> Statement:
    """Return a statement as it would be after a withdrawal from a chain's largest balance.

    Its requests are those that keepers serve before this one.
    """
    balances = statement.balances(chain, symbol_text(token.asset))
    if leg := max(balances, key=lambda leg: leg.size, default=None):
        statement = statement.without(chain, leg.venue, token.asset, amount)
    earlier = tuple(
        request
        for request in statement.requests
        if (request.chain, request.token) != (chain, symbol_text(token.asset))
        and (
            request.kind is not RequestKind.WITHDRAW or request.reason in (None, Refusal.NOT_FINAL)
        )
    )
    return replace(statement, requests=earlier)


def accepted_amount(statement: Statement, chain: ChainId, token: Token) -> int:
    """Return the largest withdrawal that is not refused. An unknown margin refuses none."""
    if Missing.COINS in statement.unknown or statement.margin() is None:
        balances = statement.balances(chain, symbol_text(token.asset))
        return max((leg.size for leg in balances), default=0)
    return statement.free_tokens(chain, token.asset, move_ppm=0)


def needed_text(statement: Statement) -> str:
    """Name what keeps collateral in an account."""
    served = statement.after_requests({RequestKind.LEND, RequestKind.WITHDRAW})
    needs = ["the open positions"] if statement.state.positions else ["unsettled losses and fees"]
    needs += ["a pending loan or withdrawal"] if served.legs != statement.legs else []
    return " and ".join(needs)


def too_much(cause: str, most: int, token: Token) -> RefusedError:
    """Return the refusal of an amount, with the most that is accepted."""
    offer = f"{offer_text(most, token.decimals)} {symbol_text(token.asset)}"
    return RefusedError(cause, remedy=f"withdraw at most {offer}" if most else "")


def refuse_dust(statement: Statement) -> None:
    """Raise `RefusedError` if keepers would ignore the account."""
    if holds_only_dust(statement):
        raise RefusedError(DUST, remedy="`keeper trade account exit` pays any amount")


def check_withdrawal(statement: Statement, chain: ChainId, token: Token, amount: int) -> None:
    """Raise `RefusedError` if keepers would not release an amount that the vault holds."""
    refuse_dust(statement)
    if amount > accepted_amount(statement, chain, token):
        most = statement.withdrawable(chain, token.asset)
        cause = f"{needed_text(statement)} need {'some' if most else 'all'} of this collateral"
        raise too_much(cause, most, token)


def credits_to_lower(after: Statement) -> dict[ChainId, int]:
    """Return the lower limits that withdrawals need, because keepers count a credit as fully used.

    `after` is the result of `after_withdrawal`.
    """
    served = after.after_requests({RequestKind.LEND, RequestKind.WITHDRAW})
    if not served.shortfall(after.credits):
        return {}
    return {place[0]: limit for place, limit in without_unused(served, after.credits).items()}


def above_limit(
    connection: Connection, chain: ChainSpec, token: Token, amount: int, largest: int, to: bytes
) -> AboveLimitError:
    """Return the error for a request above the largest payment."""
    tokens = amount_text(amount, token).replace(",", "")
    command = f"keeper trade intent withdraw {tokens} --chain {chain.id}"
    if connection.index:
        command += f" --index {connection.index}"
    if to != connection.owner:
        command += f" --to {to_checksum_address(to)}"
    return AboveLimitError(
        too_large_text(amount, largest, token),
        where=f"chain {chain.id}",
        remedy=f"`{command}` withdraws all of it in parts",
    )


def request_withdrawal(
    connection: Connection, chain: ChainSpec, token: Token, amount: int, to: bytes, *, check: bool
) -> Withdrawal:
    """Give back credit that would block a withdrawal, and request it to a checked receiver.

    Raises:
        RefusedError: the vault holds less or can never pay it, or positions need the collateral.
    """
    balance, vault = largest_balance(connection, chain, token)
    if balance < amount:
        raise BalanceTooLowError(
            f"the account holds {amount_text(balance, token)} here,"
            f" not {amount_text(amount, token)}",
            where=f"chain {chain.id}",
            remedy="withdraw less, or use collateral of other chains with"
            " `keeper trade intent withdraw`",
        )
    limits = limits_of(connection, chain, vault, token)
    largest = largest_payment(limits, limits.waits.decision_s)
    if largest is not None and amount > largest:
        raise above_limit(connection, chain, token, amount, largest, to)
    if delay := delay_text(limits, amount, limits.waits.decision_s):
        connection.progress(f"warning: {delay}")
    statement = read_statement(connection)
    if check:
        check_withdrawal(statement, chain.id, token, amount)
    after = after_withdrawal(statement, chain.id, token, amount)
    for danger in danger_texts(after.after_requests()):
        connection.progress(f"warning: {danger}")
    for venue, limit in credits_to_lower(after).items():
        connection.progress(f"unused credit on chain {venue} blocks the withdrawal; lowering it")
        lower_credit(connection, connection.chain(venue), limit)
    data = withdrawal_data(connection, token, amount, to)
    description = f"request a withdrawal of {amount_text(amount, token)}"
    receipt = connection.send(chain.id, [ContractCall(vault, data)], description)
    return withdrawal_of(chain, token, amount, to, receipt)


def withdrawal_data(connection: Connection, token: Token, amount: int, to: bytes) -> bytes:
    """Return the call data that requests a withdrawal."""
    return encode_call("Vault", "request_withdraw", connection.index, token.address, amount, to)


def withdrawal_of(
    chain: ChainSpec, token: Token, amount: int, to: bytes, receipt: MinedTransaction
) -> Withdrawal:
    """Return the withdrawal that a transaction requested."""
    log = receipt.log(topic("Vault", "WithdrawRequested"))
    return Withdrawal(
        chain.id, hex_of(log.address), symbol_text(token.asset), amount, to_checksum_address(to),
        receipt.transaction, receipt.block, unsigned(log.data, 2),
    )  # fmt: skip


def _cancellation(connection: Connection, vault: bytes, token: Token) -> ContractCall:
    data = encode_call("Vault", "cancel_withdraw", connection.index, token.address)
    return ContractCall(vault, data)


def has_open_request(connection: Connection, chain: ChainSpec, vault: bytes, token: Token) -> bool:
    """Return whether a request is open. A vault shows that only by accepting its cancellation."""
    try:
        connection.call(chain.id, vault, _cancellation(connection, vault, token).data)
    except RefusedError:
        return False
    return True


def cancel_withdrawal(
    connection: Connection, chain: ChainSpec, token: Token, vault: bytes = b""
) -> str:
    """Cancel the pending withdrawal of a token, and return the transaction's hash.

    By default, the vault is the newest one with an open request.
    """
    if not vault:
        first, *successors = vaults(connection, chain)
        is_open = partial(has_open_request, connection, chain, token=token)
        vault = next(filter(is_open, reversed(successors)), first)
    call = _cancellation(connection, vault, token)
    receipt = connection.send(chain.id, [call], "cancel the withdrawal")
    with suppress(FlowkeeperError):  # the cancellation has succeeded, and `show` warns too
        if warning := cancelled_withdrawals(connection, read_statement(connection))[1]:
            connection.progress(f"warning: {warning}")
    return receipt.transaction
