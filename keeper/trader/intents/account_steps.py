"""The steps of an intent that are one contract call: "deposit", "lend", "leave", "trigger"."""

from keeper.common.units import symbol
from keeper.contracts import encode_call, topic
from keeper.contracts.triggers import Trigger, remove_call, set_call
from keeper.trader.account.newest import read_venue, vaults
from keeper.trader.account.order_queue import wait_for_orders
from keeper.trader.account.triggers import TriggerPrices, market_index, refuse_reached, side_of
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection, ContractCall
from keeper.trader.intents.steps import DepositStep, PoolStep, TriggerStep
from keeper.trader.vault import balances as vault
from keeper.trader.venue.credit import release_for_loan
from keeper.trader.venue.perps import read_market

CallStep = DepositStep | PoolStep | TriggerStep


def possible_calls(connection: Connection, step: CallStep) -> tuple[list[ContractCall], bytes]:
    """Return the calls that an attempt at a step can have made, and the event that they emit."""
    chain = connection.chain(step.record.chain)
    if isinstance(step, TriggerStep):
        return [_trigger_call(connection, step)], topic("Perps", "TriggerSet")
    amount = int(step.terms.amount)
    if isinstance(step, DepositStep):
        token = connection.token(chain, step.terms.token)
        data = encode_call("Vault", "deposit", connection.index, token.address, amount)
        calls = [ContractCall(address, data) for address in vaults(connection, chain)]
        return calls, topic("Vault", "Balance")
    # `House` takes the requests of a pool's lenders.
    data = encode_call("House", step.action, connection.index, amount)
    return [ContractCall(connection.address(chain, "House"), data)], topic("House", "Wished")


def send(connection: Connection, step: CallStep) -> str:
    """Send a step's transaction, and return its hash."""
    chain = connection.chain(step.record.chain)
    if isinstance(step, DepositStep):
        token = connection.token(chain, step.terms.token)
        return vault.deposit(connection, chain, token, int(step.terms.amount))
    if isinstance(step, TriggerStep):
        _prepare_trigger(connection, step)
    elif step.action == "lend":
        release_for_loan(connection, int(step.terms.amount))
    return connection.send(
        chain.id, possible_calls(connection, step)[0], step.record.text
    ).transaction


def _trigger_call(connection: Connection, step: TriggerStep) -> ContractCall:
    terms = step.terms
    chain = connection.chain(step.record.chain)
    index = market_index(connection, chain, terms.market)
    side = side_of(terms.kind, terms.side)
    if terms.price_e8:
        data = set_call(connection.index, Trigger(index, side, terms.price_e8))
    else:
        data = remove_call(connection.index, side.slot(index))
    return ContractCall(connection.address(chain, "Perps"), data)


def _prepare_trigger(connection: Connection, step: TriggerStep) -> None:
    """Wait for the empty queue that the venue requires, and check that the plan still fits."""
    terms = step.terms
    chain = connection.chain(step.record.chain)
    wait_for_orders(connection, chain)
    position = "position", connection.account, symbol(terms.market)
    ((held, _, _),) = read_venue(connection, chain, *position)
    if held * terms.side <= 0:
        raise RefusedError(
            f"the {terms.market} {'long' if terms.side > 0 else 'short'} was closed meanwhile",
            where=f"chain {chain.id}",
            remedy="`keeper trade account show` has its history",
        )
    prices = TriggerPrices(**{f"{terms.kind}_e8": terms.price_e8})
    refuse_reached(prices, chain.id, held, read_market(connection, chain, terms.market).price_e8)
