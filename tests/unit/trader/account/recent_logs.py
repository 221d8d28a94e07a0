"""A vault's logs above the cut of a keeper's answer."""

from keeper.chain.port import BlockRef, Log
from keeper.common.abi import word
from keeper.contracts.records.pool import WISHED_TOPIC
from keeper.trader.account.logs import ChainLogs
from keeper.trader.connection.reader import Head
from tests.support.models.clearing import A, B, address
from tests.support.protocols.stub_lenders import words

KEEPER = {"keeper": "https://one.example", "requests": ()}


def events(*transactions, chain=A, token="USDC"):
    """Return logs above the cut. Each transaction is a list of (topic, the data's words)."""
    logs = [
        Log(
            BlockRef(chain, 11 + number, bytes(32)),
            at,
            bytes([number]) * 32,
            address(chain, "Vault"),
            (topic, bytes(32), word(b"" if topic == WISHED_TOPIC else address(chain, token))),
            words(*data),
        )
        for number, transaction in enumerate(transactions)
        for at, (topic, *data) in enumerate(transaction)
    ]
    return {one: ChainLogs(Head(99, 0), [logs * (one == chain)], None, False) for one in (A, B)}
