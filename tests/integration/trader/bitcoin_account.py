"""Add Bitcoin to a client's network, to a keeper's answer and to an account."""

import time
from dataclasses import replace

from keeper.chain.bitcoin.hub_events import EXIT_KEY_TOKEN
from keeper.contracts import encode_call
from keeper.settings.parameters import Parameters
from keeper.trader.connection.session import ContractCall
from tests.support.chains.trader_chains import HUB, OTHER_VENUE, VENUE

BITCOIN = 31_600


def with_bitcoin(owner):
    """Add a Bitcoin chain to a client's network. Its coin is priced like the hub's token."""
    link = owner.connection
    coins = replace(link.chain(HUB), id=BITCOIN, ledger="bitcoin-regtest", feeds=())
    founding = Parameters.devnet([HUB, VENUE, OTHER_VENUE, BITCOIN])
    link.spec = replace(link.spec, chains=(*link.spec.chains, coins), parameters=founding.encode())
    return owner


def with_bitcoin_cut(answer):
    block = answer["cut"][0] | {"chain": BITCOIN, "time": int(time.time())}
    return answer | {"cut": [*answer["cut"], block]}


def register_exit_key(client):
    data = encode_call("Vault", "request_withdraw", 0, EXIT_KEY_TOKEN, 7, b"\x01" * 20)
    client.connection.send(HUB, [ContractCall(client.connection.chain(HUB).vault, data)], "")
