"""A stub of one Morpho Blue market with one borrower."""

from dataclasses import dataclass

from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Call, Fees, Header, Simulation
from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.venues.morpho_blue.calls import WAD
from keeper.venues.swaps.uniswap_v3 import Dex

CHAIN, AT = ChainId(1), BlockRef(ChainId(1), BlockNumber(1), bytes(32))
HEAD = Header(AT, bytes(32), Timestamp(1_000), b"", b"", Wei(1), 0, 0)
BLUE, ORACLE, PRICES, RATES = (bytes([number]) * 20 for number in range(1, 5))
LOAN, HELD, COIN, WHO = (bytes([number]) * 20 for number in range(5, 9))
MARKET, DEX = b"\x09" * 32, Dex(CHAIN, b"\x0a" * 20, b"\x0b" * 20)
LLTV = 86 * WAD // 100
OWED, COLLATERAL = 900 * 10**6, 1_000 * 10**6


def name_of(signature: str) -> bytes:
    return keccak(signature.encode())[:4]


@dataclass
class Chain:
    """One market with one borrower; without a price its oracle reverts."""

    price: int | None
    id = CHAIN

    async def head(self) -> Header:
        return HEAD

    async def block(self, block_hash: bytes) -> Header:
        return HEAD

    async def fees(self) -> Fees:
        return Fees(Wei(1), Wei(1))

    async def calls(self, calls: list[Call], at: BlockRef) -> tuple[Simulation, ...]:
        return tuple(self._one(call) for call in calls)

    def _one(self, call: Call) -> Simulation:
        if call.to == ORACLE:
            encoded_price = b"" if self.price is None else self.price.to_bytes(32, "big")
            return Simulation(self.price is not None, encoded_price)
        outputs = {
            name_of("idToMarketParams(bytes32)"): b"".join(map(word, (LOAN, HELD, ORACLE, RATES)))
            + LLTV.to_bytes(32, "big"),
            name_of("market(bytes32)"): encode(
                ["uint256"] * 6, [10**12, 10**18, OWED, OWED * 10**6, 1_000, 0]
            ),
            name_of("position(bytes32,address)"): encode(
                ["uint256"] * 3, [0, OWED * 10**6, COLLATERAL]
            ),
            name_of("getAssetPrice(address)"): (10**8).to_bytes(32, "big"),
            name_of("decimals()"): (6).to_bytes(32, "big"),
            name_of("version()"): (1).to_bytes(32, "big"),
        }
        return Simulation(True, outputs.get(call.data[:4], bytes(32)))
