"""Check a payment's receiver, and an account's owner, on the chains of a trader's network."""

from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.contracts.order import OrderTerms
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.transactions.receiver import check_owner, check_receiver, contracts_of


def check_payment(connection: Connection, to: bytes, *paying: ChainId) -> None:
    """Return only if an address can use what it is paid on some chains.

    Raises:
        RefusedError: the payment would be lost.
        UnreachableError: only a chain that cannot be read could rule that out.
    """
    if connection.signer is not None and to == connection.owner:
        return  # a key is the same account on every chain
    specs = [chain for chain in connection.spec.chains if not chain.ledger]
    ids, contracts = [chain.id for chain in specs], contracts_of(specs)
    try:
        connection.run_on_all(
            lambda clients: check_receiver(
                dict.fromkeys(ids) | {**clients},
                to,
                paying,
                contracts,
                may_be_unused=connection.unused_receiver,
            )
        )
    except ConfigError as error:
        raise RefusedError(error.what, remedy=error.remedy) from error


def check_wallet_exists(connection: Connection) -> None:
    """Return only if the owner has a key, or is a contract wallet on every chain.

    Raises:
        RefusedError: some chain lacks the wallet.
        UnreachableError: some chain cannot be read.
    """
    if connection.signer is not None:
        return
    ids = [chain.id for chain in connection.spec.chains if not chain.ledger]
    try:
        connection.run_on_all(
            lambda clients: check_owner(dict.fromkeys(ids) | {**clients}, connection.owner)
        )
    except ConfigError as error:
        raise RefusedError(error.what, remedy=error.remedy) from error


def check_order_payment(connection: Connection, order: OrderTerms) -> None:
    """Check the recipient of an order, unless it is somebody else's margin account."""
    if not any(order.vault):
        check_payment(connection, order.recipient[12:], ChainId(order.destination_chain))
    elif order.recipient == connection.account:
        check_wallet_exists(connection)
