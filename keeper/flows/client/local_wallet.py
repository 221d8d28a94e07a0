"""Sign and send transactions with a private key in memory."""

from typing import Any

from keeper.common.errors import UnreachableError
from keeper.common.units import ChainId, ppm_ceil
from keeper.flows.client.connection import Connection, hex_of
from keeper.flows.client.errors import RefusedError, StillPendingError

GAS_PPM, GAS_EXTRA = 1_300_000, 50_000
"""Headroom on the estimate, because other transactions can change what a call has to write."""


class LocalWallet:
    """A `Wallet` that sends EIP-1559 transactions through the connection's web3."""

    def __init__(self, connection: Connection, secret: bytes) -> None:
        self._connection, self._secret = connection, secret

    def __call__(self, transaction: dict[str, Any], _description: str) -> str:
        """Send a transaction and return its hash.

        Raises:
            RefusedError: the owner cannot pay for the gas.
            StillPendingError: no endpoint confirmed that it has the transaction.
        """
        connection, chain = self._connection, ChainId(transaction["chainId"])
        call = {name: transaction[name] for name in ("from", "to", "data")}
        gas = ppm_ceil(int(connection.request(chain, "eth_estimateGas", call), 16), GAS_PPM)
        eth = connection.web3(chain).eth
        tip = eth.max_priority_fee
        fields = {
            "nonce": eth.get_transaction_count(transaction["from"], "pending"),
            "gas": gas + GAS_EXTRA,
            "maxPriorityFeePerGas": tip,
            "maxFeePerGas": 2 * eth.gas_price + tip,
        }
        if connection.gas_balance(chain) < fields["gas"] * fields["maxFeePerGas"]:
            raise RefusedError(
                f"{transaction['from']} has too little native token to pay for gas",
                where=f"chain {chain}",
                remedy="fund the address",
            )
        signed = eth.account.sign_transaction(transaction | fields, self._secret)
        tx_hash = hex_of(bytes(signed.hash))
        try:
            eth.send_raw_transaction(signed.raw_transaction)
        except UnreachableError as error:  # an endpoint may have taken it and lost the response
            if connection.request(chain, "eth_getTransactionByHash", tx_hash) is None:
                raise StillPendingError(
                    f"transaction {tx_hash} was not acknowledged: {error.what}",
                    where=f"chain {chain}",
                    remedy="check that it is not pending before you try again",
                ) from None
        return tx_hash
