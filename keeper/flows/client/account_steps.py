"""The steps of an intent that are one call to a contract: "deposit", "lend" and "leave"."""

from keeper.chain.web3_contracts import call_data
from keeper.contracts import topic
from keeper.flows.client import vault
from keeper.flows.client.account import vaults
from keeper.flows.client.connection import Connection, ContractCall
from keeper.flows.client.steps import DepositStep, PoolStep


def possible_calls(
    connection: Connection, step: DepositStep | PoolStep
) -> tuple[list[ContractCall], bytes]:
    """Return the calls that an attempt at a step can have made, and the event that they emit."""
    chain, amount = connection.chain(step.record.chain), int(step.terms.amount)
    if isinstance(step, DepositStep):
        token = connection.token(chain, step.terms.token)
        data = call_data("Vault", "deposit", connection.index, token.address, amount)
        calls = [ContractCall(address, data) for address in vaults(connection, chain)]
        return calls, topic("Vault", "Balance")
    # `House` takes the requests of a pool's lenders.
    data = call_data("House", step.action, connection.index, amount)
    return [ContractCall(connection.address(chain, "House"), data)], topic("House", "Wished")


def send(connection: Connection, step: DepositStep | PoolStep) -> str:
    """Send a step's transaction, and return its hash."""
    chain = connection.chain(step.record.chain)
    if isinstance(step, DepositStep):
        token = connection.token(chain, step.terms.token)
        return vault.deposit(connection, chain, token, int(step.terms.amount))
    return connection.send(
        chain.id, possible_calls(connection, step)[0], step.record.text
    ).transaction
