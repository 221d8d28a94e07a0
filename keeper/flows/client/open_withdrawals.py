"""Warn of a credit that needs the collateral of an unpaid withdrawal."""

from collections.abc import Mapping

from keeper.common.amounts import dollars
from keeper.common.errors import FlowkeeperError
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.flows.client.account import MarginInputs
from keeper.flows.client.account_logs import AccountLogs
from keeper.flows.client.connection import Connection, hex_of
from keeper.flows.client.reader import LOG_SPAN, find_token
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.outstanding import Place


def withdrawal_warning(
    connection: Connection, inputs: MarginInputs, limits: Mapping[Place, int]
) -> str:
    """Return a warning if the collateral covers these credits only until withdrawals are paid."""
    if inputs.shortfall(limits):
        return ""
    try:
        for chain in connection.chains:
            inputs = _after_payments(connection, inputs, chain)
    except FlowkeeperError as error:
        return f"the order may delay an open withdrawal, which cannot be read: {error}"
    if not (missing := inputs.shortfall(limits)):
        return ""
    return (
        f"A WITHDRAWAL IS OPEN, and this order's credit needs about {dollars(missing)} of it, so"
        " keepers grant only one of them; order less, or use"
        " `keeper trade account withdraw --cancel`"
    )


def _after_payments(connection: Connection, inputs: MarginInputs, chain: ChainSpec) -> MarginInputs:
    """Deduct a chain's recent requests. Only events show them, and an amount of 0 ends one."""
    nonce = "Vault", "request_nonce", connection.account
    if not any(connection.read(chain.id, vault, *nonce)[0] for vault in inputs.vaults[chain.id]):
        return inputs
    first = max(chain.start_block, connection.final_head(chain.id).number - LOG_SPAN)
    amounts = {
        (log.address, log.topics[-1][12:]): unsigned(log.data, 0)
        for log in AccountLogs(connection).read(chain, first).since(first)
        if log.topics[0] == WITHDRAW_REQUESTED_TOPIC
    }
    balances = {(leg.venue, leg.market): leg.size for leg in inputs.legs if leg.chain == chain.id}
    for (vault, address), amount in amounts.items():
        token = find_token(chain, hex_of(address))
        if token and amount <= balances.get((vault, token.asset), 0):
            inputs = inputs.without(chain.id, vault, token.asset, amount)
    return inputs
