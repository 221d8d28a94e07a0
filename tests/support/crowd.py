"""A pool of Aave v3 with as many borrowers as wanted, behind a chain that answers from memory.

Everybody pledged ether and owes dollars; other reads than those about them get no answer.
"""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import cast

from keeper.chain.port import BlockRef, Chain, Fees, Header, Simulation
from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.store import Store
from keeper.common.units import PPM, BlockNumber, ChainId, Wei, symbol
from keeper.policy_runtime.venue.borrowers import BorrowerSet
from keeper.venues.aave_v3.calls import AaveDeployment, AaveReserve
from keeper.venues.aave_v3.venue import AaveVenue

WETH, USDC = symbol("WETH"), symbol("USDC")
CHAIN, E8 = ChainId(1), 10**8
POOL, TOKENS = b"\x01" * 20, {b"\x02" * 20: WETH, b"\x03" * 20: USDC}
PLEDGES_WETH_OWES_USDC = 0b0110
"""Two bits a reserve: owed, pledged."""


def user_of(number: int) -> bytes:
    """Return somebody's address."""
    return number.to_bytes(20, "big")


def _selector(signature: str) -> bytes:
    return calldata(signature, bytes(20))[:4]


DATA, USES, PRICE = map(
    _selector,
    ("getUserAccountData(address)", "getUserConfiguration(address)", "getAssetPrice(address)"),
)
LEGS = calldata("getUserReserveData(address,address)", bytes(20), bytes(20))[:4]


class Crowd:
    """Borrowers, each with a health in ppm at the first price and a debt in 10**-8 dollars."""

    def __init__(self, people: Sequence[tuple[int, int]]) -> None:
        self._people, self.fallen_ppm, self.height = people, PPM, 0
        self.calls_made, self.asked = 0, set[bytes]()
        reserves = tuple(
            AaveReserve(name, token, 18, 830_000, 50_000, place=place, share=token)
            for place, (token, name) in enumerate(TOKENS.items())
        )
        chain = SimpleNamespace(id=CHAIN, calls=self._calls, fees=self._fees)
        market = AaveDeployment(CHAIN, POOL, POOL, POOL, reserves)
        self.venue = AaveVenue(cast(Chain, chain), market, None, bytes(20), WETH)
        self.roster = BorrowerSet(Store(":memory:"), "crowd", 0)
        self.roster.add(map(user_of, range(len(people))), 1)

    def health(self, user: bytes) -> int:
        """Return how somebody stands now, ppm."""
        return self._people[int.from_bytes(user, "big")][0] * self.fallen_ppm // PPM

    async def block(self) -> None:
        """Let a block pass, as a desk does."""
        self.height += 1
        self.asked = set()
        ref = BlockRef(CHAIN, BlockNumber(self.height), self.height.to_bytes(32, "big"))
        users = self.roster.look()
        await self.venue.view(users, cast(Header, SimpleNamespace(ref=ref, timestamp=self.height)))
        self.roster.note(users, self.venue.near)

    async def _fees(self) -> Fees:
        return Fees(Wei(10**9), Wei(10**9))

    async def _calls(self, reads: Sequence[Read], at: BlockRef) -> tuple[Simulation, ...]:
        self.calls_made += len(reads)
        return tuple(self._answer(read) for read in reads)

    def _answer(self, read: Read) -> Simulation:
        kind, about = read.data[:4], read.data[16:36]
        words: tuple[int, ...] = ()
        if kind == DATA:
            self.asked.add(about)
            owed = self._people[int.from_bytes(about, "big")][1]
            words = 2 * owed, owed, 0, 0, 0, self.health(about) * 10**12
        elif kind == USES:
            words = (PLEDGES_WETH_OWES_USDC,)
        elif kind == PRICE:
            words = (2_000 * E8 * self.fallen_ppm // PPM if TOKENS[about] == WETH else E8,)
        elif kind == LEGS:
            held = TOKENS[about] == WETH
            words = held * 10**18, 0, (not held) * 10**18, 0, 0, 0, 0, 0, held
        data = b"".join(word.to_bytes(32, "big") for word in words)
        return Simulation(bool(words), data)
