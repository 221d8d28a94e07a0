"""Deposit into and withdraw from a vault, the contract that holds a chain's collateral.

An upgrade adds a successor vault, so a chain can have several. An owner can have several margin
accounts, and `connection.index` is the number of the one in use.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from eth_utils.address import to_checksum_address

from keeper.chain.web3_contracts import call_data
from keeper.common.abi import word
from keeper.common.amounts import dollars, format_units
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import topic
from keeper.contracts.records.events import unsigned
from keeper.flows.client.account import read_account, vaults
from keeper.flows.client.connection import Connection, ContractCall, MinedTransaction, hex_of
from keeper.flows.client.credit import lower_credit, without_unused
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.waits import waits_on
from keeper.settings.network import ChainSpec, Token


class BalanceTooLowError(RefusedError):
    """The vault holds less than a withdrawal asks for."""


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


def amount_text(amount: int, token: Token) -> str:
    """Return an amount with its token's symbol."""
    return f"{format_units(amount, token.decimals)} {symbol_text(token.asset)}"


def check_wallet(connection: Connection, chain: ChainSpec, token: Token, amount: int) -> None:
    """Refuse to spend more than the wallet holds.

    Raises:
        RefusedError: the wallet holds less than `amount`.
    """
    balance = connection.token_balance(chain.id, token)
    if balance < amount:
        raise RefusedError(
            f"the wallet holds {amount_text(balance, token)}, not {amount_text(amount, token)}",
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


def deposit(connection: Connection, chain: ChainSpec, token: Token, amount: int) -> str:
    """Approve and deposit tokens, and return the deposit's transaction hash."""
    vault = vaults(connection, chain)[-1]
    data = call_data("Vault", "deposit", connection.index, token.address, amount)
    calls = paying_calls(connection, chain, token, amount, ContractCall(vault, data))
    return connection.send(chain.id, calls, f"deposit {amount_text(amount, token)}").transaction


def largest_balance(connection: Connection, chain: ChainSpec, token: Token) -> tuple[int, bytes]:
    """Return the account's largest balance among a chain's vaults, and that vault."""
    arguments = ("Vault", "balance_of", connection.account, token.address)
    return max(
        (int(connection.read(chain.id, vault, *arguments)[0]), vault)
        for vault in vaults(connection, chain)
    )


def whole_balance(connection: Connection, chain: ChainSpec, token: Token) -> int:
    """Return the account's balance of a token on a chain.

    Raises:
        RefusedError: it is zero, or it is spread over vaults and needs several withdrawals.
    """
    arguments = ("Vault", "balance_of", connection.account, token.address)
    read = (connection.read(chain.id, vault, *arguments) for vault in vaults(connection, chain))
    balances = [int(balance) for (balance,) in read if balance]
    if not balances:
        raise RefusedError(f"the account has no {symbol_text(token.asset)} on chain {chain.id}")
    if len(balances) > 1:
        parts = " and ".join(amount_text(amount, token) for amount in balances)
        raise RefusedError("the balance is in several vaults", remedy=f"withdraw {parts} in turn")
    return balances[0]


def credits_to_lower(
    connection: Connection, parts: Sequence[tuple[ChainSpec, Token, int]], *, check: bool
) -> dict[ChainId, int]:
    """Return the lower credit limits that withdrawals need; keepers count a credit as fully used.

    Raises:
        RefusedError: with `check`, the positions need the collateral even then.
    """
    # `inputs.credits` maps (chain, venue) to a credit limit, and `shortfall` returns the µUSD of
    # collateral that such limits lack.
    inputs = read_account(connection)
    for chain, token, amount in parts:
        vault = largest_balance(connection, chain, token)[1]
        inputs = inputs.without(chain.id, vault, token.asset, amount)
    if not inputs.shortfall(inputs.credits):
        return {}
    lowered = without_unused(connection, inputs.credits)
    if check and (missing := inputs.shortfall({**inputs.credits, **lowered})):
        if not inputs.state.positions:
            raise RefusedError(
                f"unsettled losses and fees need about {dollars(missing)} of this collateral",
                remedy="withdraw that much less, or use `keeper trade account withdraw all`",
            )
        raise RefusedError(
            f"the open positions need about {dollars(missing)} of this collateral",
            remedy="withdraw that much less, or close positions first",
        )
    return {place[0]: limit for place, limit in lowered.items()}


def request_withdrawal(
    connection: Connection, chain: ChainSpec, token: Token, amount: int, to: bytes, *, check: bool
) -> Withdrawal:
    """Give back credit that would block a withdrawal, and request the withdrawal.

    Raises:
        RefusedError: the vault holds less, or positions need the collateral.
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
    for venue, limit in credits_to_lower(connection, [(chain, token, amount)], check=check).items():
        connection.progress(f"unused credit on chain {venue} blocks the withdrawal; lowering it")
        lower_credit(connection, connection.chain(venue), limit)
    data = withdrawal_data(connection, token, amount, to)
    description = f"request a withdrawal of {amount_text(amount, token)}"
    receipt = connection.send(chain.id, [ContractCall(vault, data)], description)
    return withdrawal_of(chain, token, amount, to, receipt)


def withdrawal_data(connection: Connection, token: Token, amount: int, to: bytes) -> bytes:
    """Return the call data that requests a withdrawal."""
    return call_data("Vault", "request_withdraw", connection.index, token.address, amount, to)


def withdrawal_of(
    chain: ChainSpec, token: Token, amount: int, to: bytes, receipt: MinedTransaction
) -> Withdrawal:
    """Return the withdrawal that a transaction requested."""
    log = receipt.log(topic("Vault", "WithdrawRequested"))
    return Withdrawal(
        chain.id, hex_of(log.address), symbol_text(token.asset), amount, to_checksum_address(to),
        receipt.transaction, receipt.block, unsigned(log.data, 2),
    )  # fmt: skip


def cancel_withdrawal(connection: Connection, chain: ChainSpec, token: Token) -> str:
    """Cancel the pending withdrawal of a token, and return the transaction's hash."""
    data = call_data("Vault", "cancel_withdraw", connection.index, token.address)
    call = ContractCall(largest_balance(connection, chain, token)[1], data)
    return connection.send(chain.id, [call], "cancel the withdrawal").transaction


def wait_for_payment(connection: Connection, withdrawal: Withdrawal) -> Withdrawal:
    """Wait until the vault has paid a withdrawal, including any time in the vault's queue.

    Raises:
        RefusedError: the request was cancelled or replaced, or the balance fell below it.
    """
    chain, vault = connection.chain(withdrawal.chain), bytes.fromhex(withdrawal.vault[2:])
    token, location = connection.token(chain, withdrawal.token), f"chain {chain.id}"
    topics = (topic("Vault", "WithdrawRequested"), connection.account, word(token.address))
    requests = connection.watch(chain.id, vault, topics, withdrawal.block)
    low_polls = 0

    def released() -> bytes | None:
        nonlocal low_polls
        balance = connection.read(
            chain.id, vault, "Vault", "balance_of", connection.account, token.address
        )[0]
        for log in requests():  # an amount of 0 ends a request: paid if `to` is set, else cancelled
            amount, to, nonce = (unsigned(log.data, at) for at in range(3))
            if nonce == withdrawal.nonce and not amount and to:
                return log.transaction
            if nonce > withdrawal.nonce or (nonce == withdrawal.nonce and not amount):
                raise RefusedError("the withdrawal was cancelled or replaced", where=location)
        low_polls = low_polls + 1 if balance < withdrawal.amount else 0
        if low_polls > 3:  # the logs of an endpoint can lag behind its state
            cancel_withdrawal(connection, chain, token)
            raise BalanceTooLowError(
                f"the balance fell to {amount_text(balance, token)}, so the request was cancelled",
                where=location,
                remedy="fees or losses were settled meanwhile; withdraw at most this amount",
            )
        return None

    release = connection.wait(
        "the keepers to release the withdrawal",
        released,
        "the request stays open until keepers can approve it;"
        " `keeper trade account withdraw --cancel`"
        " cancels it",
        expected_s=waits_on(connection, chain.id).decision_s,
    )
    receipt = connection.receipt(chain.id, hex_of(release))
    for log in receipt.logs:
        if log.topics[:1] == (topic("Vault", "Queued"),) and log.topics[2] == connection.account:
            _wait_for_queue(connection, chain.id, vault, log.topics[1], receipt.block)
    return replace(withdrawal, state="paid")


def _wait_for_queue(
    connection: Connection, chain: ChainId, vault: bytes, leaf: bytes, block: int
) -> None:
    delay = connection.read(chain, vault, "Vault", "delays")[0]
    finished = connection.watch(chain, vault, (topic("Vault", "Finished"), leaf), block)
    stopped = connection.watch(chain, vault, (topic("Vault", "Stopped"), leaf), block)
    outcome = connection.wait(
        f"the vault's queue, which delays amounts above its hourly limit by {delay} s",
        lambda: "paid" if finished() else "stopped" if stopped() else None,
        "keepers pay the queued withdrawal without further action",
        extra_s=delay,
    )
    if outcome == "stopped":
        raise RefusedError(
            "the queued withdrawal was stopped, and the tokens are back in the account",
            where=f"chain {chain}",
        )
