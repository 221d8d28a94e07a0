"""An in-memory Bitcoin-family daemon whose blocks have valid, minimal proof of work."""

import struct
from collections.abc import Sequence
from typing import Any

from keeper.chain.bitcoin.blocks import merkle_root_of
from keeper.chain.bitcoin.encoding import compact_size
from keeper.chain.bitcoin.headers import BitcoinHeader, target_of
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.transactions import BitcoinOutput, Input, Outpoint, Transaction
from keeper.chain.rpc import Request, RpcError

NETWORK = NETWORKS["bitcoin-regtest"]
BITS = 0x207FFFFF
FIRST = Transaction(
    (
        Input(
            Outpoint(bytes(32), 0xFFFFFFFF),
            0xFFFFFFFF,
            bytes.fromhex("04ffff001d010445")
            + b"The Times 03/Jan/2009 Chancellor on brink of second bailout for banks",
        ),
    ),
    (
        BitcoinOutput(
            50 * 10**8,
            bytes.fromhex(
                "4104678afdb0fe5548271967f1a67130b7105cd6a828e03909a67962e0ea1f61deb649f6bc3f4cef38c4"
                "f35504e51ec112de5c384df7ba0b8d578a4c702b6bf11d5fac"
            ),
        ),
    ),
    version=1,
)
"""The coinbase transaction of the genesis block, which all Bitcoin networks share."""


def mined(before: BitcoinHeader, time: int, root: bytes, seed: int = 0) -> BitcoinHeader:
    """Return the next header, with valid proof of work."""
    nonce = seed << 16
    while True:
        raw = struct.pack("<i", 4) + before.id + root + struct.pack("<III", time, BITS, nonce)
        if int.from_bytes(NETWORK.work_hash(raw), "little") <= target_of(BITS):
            return BitcoinHeader.of(raw)
        nonce += 1


class FakeDaemon:
    """One branch; `honest` off leaves out the last transaction of every block it shows."""

    def __init__(self, name: str = "daemon", seed: int = 0) -> None:
        self.name, self.seed, self.honest = name, seed, True
        genesis = BitcoinHeader.of(NETWORK.genesis)
        self.blocks: list[tuple[BitcoinHeader, tuple[Transaction, ...]]] = [(genesis, (FIRST,))]
        self.sent: list[bytes] = []

    def mine(self, *transactions: Transaction, time: int = 0) -> None:
        height, (last, _) = len(self.blocks), self.blocks[-1]
        coinbase = Transaction(
            (
                Input(
                    Outpoint(bytes(32), 0xFFFFFFFF), 0, compact_size(height) + bytes([self.seed, 1])
                ),
            ),
            (BitcoinOutput(NETWORK.subsidy(height) + 1_000, b"\x51"),),
        )
        contents = (coinbase, *transactions)
        root = merkle_root_of([transaction.txid for transaction in contents])
        self.blocks.append((mined(last, time or last.time + 600, root, self.seed), contents))

    async def run(self) -> None:
        """Return at once."""

    async def aclose(self) -> None:
        """Do nothing."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Answer as a daemon does."""
        match method, list(params):
            case "getbestblockhash", []:
                return self.blocks[-1][0].id[::-1].hex()
            case "getblockcount", []:
                return len(self.blocks) - 1
            case "getblockhash", [int() as height] if height < len(self.blocks):
                return self.blocks[height][0].id[::-1].hex()
            case "getblockheader", [str() as block, False]:
                return self._find(block)[0].raw.hex()
            case "getblockheader", [str() as block, True]:
                return {"height": self.blocks.index(self._find(block))}
            case "getblock", [str() as block, 0]:
                header, transactions = self._find(block)
                shown = transactions if self.honest else transactions[:-1] or transactions
                body = b"".join([transaction.encode() for transaction in shown])
                return (header.raw + compact_size(len(shown)) + body).hex()
            case "sendrawtransaction", [str() as raw]:
                self.sent.append(bytes.fromhex(raw))
                return ""
            case _:
                raise RpcError(self.name, -8, f"{method} {params}", None)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        results: list[Any] = []
        for method, params in requests:
            try:
                results.append(await self.call(method, params))
            except RpcError as error:
                results.append(error)
        return results

    def _find(self, block: str) -> tuple[BitcoinHeader, tuple[Transaction, ...]]:
        for header, transactions in self.blocks:
            if header.id[::-1].hex() == block:
                return header, transactions
        raise RpcError(self.name, -5, "Block not found", None)


def daemon_at(height: int) -> FakeDaemon:
    """Return a daemon whose chain ends at this height."""
    daemon = FakeDaemon()
    for _ in range(height):
        daemon.mine()
    return daemon
