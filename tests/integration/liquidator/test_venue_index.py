"""The local position book agrees with unmodified Aave v3, also after a reorg and a restart."""

import random

import numpy as np
import pytest

from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.devnet.contract_harness import MAX_UINT
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.coverage import Coverage
from keeper.liquidator.indexer import AUDITED_POSITIONS, FINAL_POLL_S, BorrowerIndexer
from keeper.liquidator.position_store import PositionStore
from keeper.venues.aave_v3 import calls
from keeper.venues.lending.candidates import CANDIDATE_HEALTH_FACTOR
from keeper.venues.port import outputs
from tests.support.liquidator.venue_runner import CHAIN, keeper_at
from tests.support.protocols.aave_borrowers import Crowd, action
from tests.support.protocols.lending import E8, ETHER, USD, open_emode
from tests.support.protocols.stand_in_tokens import compiled

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
DERIVED = """
# pragma version 0.4.3
interface Feed:
    def latestAnswer() -> int256: view

BASE_TO_USD_AGGREGATOR: public(address)

@deploy
def __init__(base: address):
    self.BASE_TO_USD_AGGREGATOR = base

@external
@view
def latestAnswer() -> int256:
    return staticcall Feed(self.BASE_TO_USD_AGGREGATOR).latestAnswer() * 12 // 10
"""


class Env:
    """A pool with wstETH, whose price is derived from ETH's and which has an eMode with WETH."""

    async def build(self, keeper):
        self.keeper, self.made, self.rng = keeper, keeper.made, random.Random(7)
        market, harness = self.made, self.made.harness
        self.staked = await harness.token("wstETH", 18)
        feed = await harness.deploy(*compiled(DERIVED), market.feed.address)
        await market.aave.list_reserve(self.staked, feed, (7_000, 7_500, 10_600))
        await open_emode(market.aave, 1, (9_300, 9_500, 10_100), [self.staked], [market.weth])
        self.crowd, self.pool = await Crowd.deploy(harness), market.aave.pool
        self.shares = [await market.aave.a_token(token) for token in (market.weth, self.staked)]
        for token in (market.weth, self.staked, market.usdc):
            await token.tx("mint", self.crowd.address(0), 10**30)
            await self.crowd.act([action(0, token, "approve", self.pool.address, MAX_UINT)])
        return self

    def position(self, member, collateral, amount, debt, owed, mode=0):
        user = self.crowd.address(member)
        return [
            action(0, self.pool, "supply", collateral.address, amount, user, 0),
            *[action(member, self.pool, "setUserEMode", mode)] * bool(mode),
            action(member, self.pool, "borrow", debt.address, owed, 2, 0, user),
        ]

    def random_position(self, member):
        market = self.made
        amount = self.rng.randrange(ETHER // 10, ETHER)
        used = self.rng.uniform(0.5, 0.99)
        if self.rng.random() < 0.3:
            return self.position(
                member, self.staked, amount, market.weth, int(amount * 1.116 * used), 1
            )
        collateral = self.rng.choice([market.weth, self.staked])
        return self.position(
            member, collateral, amount, market.usdc, int(amount / ETHER * 1_600 * used * USD)
        )

    async def change(self, count, borrowers):
        rng, market, pool, actions = self.rng, self.made, self.pool, []
        for _ in range(count):
            member, other = (rng.randrange(1, borrowers + 1) for _ in range(2))
            user, amount = self.crowd.address(member), rng.randrange(ETHER // 20)
            token = rng.choice([market.weth, self.staked]).address
            choices = [
                (member, rng.choice(self.shares), "transfer", self.crowd.address(other), amount),
                (member, pool, "withdraw", token, amount, user),
                (0, pool, "supply", token, amount, user, 0),
                (0, pool, "repay", market.usdc.address, rng.randrange(1_000 * USD), 2, user),
                (member, pool, "borrow", market.usdc.address, rng.randrange(100 * USD), 2, 0, user),
                (member, pool, "setUserEMode", rng.randrange(2)),
                (member, pool, "setUserUseReserveAsCollateral", token, rng.random() < 0.5),
            ]
            actions.append(action(*rng.choice(choices)))
        await self.crowd.act(actions)

    async def start(self, store):
        self.venue = await self.keeper.venue()
        borrowers, positions = BorrowerSet(store, "one", 0), PositionStore(store, "one")
        self.indexer = BorrowerIndexer(self.venue, borrowers, positions, Coverage(store, "one"))
        await self.indexer.load()
        self.indexer.on_head(await self.keeper.chain.head())
        await self.indexer.start()
        await self.indexer.scan_history()

    async def follow(self):
        head = await self.keeper.chain.head()
        self.indexer.on_head(head)
        await self.indexer.follow()
        await self.indexer.read_backlog()
        return head

    async def compare(self, borrowers):
        """Return how many are liquidatable, after checking every health factor against the pool."""
        head, venue = await self.follow(), self.venue
        await venue.view((), head)
        users = [self.crowd.address(member) for member in range(1, borrowers + 1)]
        market = calls.AaveDeployment(CHAIN, self.pool.raw, b"", b"")
        reads = [calls.account_data_read(market, user) for user in users]
        results = await outputs(self.keeper.chain, reads, head.ref)
        real = np.array([calls.decode_health_factor(data) / 1e6 for data in results])
        local = venue.scores.latest.health[[venue.book.row(user) for user in users]]
        assert np.all(local[real < 1] < CANDIDATE_HEALTH_FACTOR), (
            "no liquidatable borrower is missed"
        )
        assert np.allclose(np.minimum(local, 5), np.minimum(real, 5), rtol=1e-5)
        assert (self.indexer.repaired, venue.book.corrections) == (0, {}), "the events suffice"
        self.indexer._must_audit = True  # the first audit after a start came before any price
        await self.indexer.rescan()
        assert (self.indexer.coverage.ppm, self.indexer.coverage.missed) == (10**6, None)
        return int(np.sum(real < 1))


@pytest.mark.parametrize("count", [150, pytest.param(10_000, marks=pytest.mark.long)])
async def test_the_book_misses_no_liquidatable_borrower(anvil_binary, count):
    async with keeper_at(anvil_binary) as keeper:
        env, store = await Env().build(keeper), Store(":memory:")
        rpc, changes = keeper.made.harness.anvil.rpc, max(60, count // 10)
        await env.crowd.act(
            [a for member in range(1, count + 1) for a in env.random_position(member)]
        )
        await env.start(store)
        assert await env.compare(count) == 0
        await env.change(changes, count)
        assert await env.compare(count) == 0

        fork = await rpc.call("evm_snapshot", [])
        await env.change(changes, count)
        await env.follow()
        await rpc.call("evm_revert", [fork])
        await env.change(changes, count)
        await keeper.made.harness.anvil.mine(3)
        await keeper.made.fall(1_700)
        assert await env.compare(count) > count // 20
        assert env.indexer.reorgs == 1

        await rpc.call("evm_increaseTime", [FINAL_POLL_S])
        await keeper.made.harness.anvil.mine(70)
        await env.follow()
        await env.change(changes, count)  # while the keeper is stopped
        await env.start(store)
        assert (len(env.venue.book), env.indexer.backlog) == (count, 0), "nothing is reread"
        before = await env.compare(count)
        await keeper.made.aave.borrow(
            keeper.made.harness.accounts[2],
            keeper.made.weth,
            10**5 * ETHER,
            keeper.made.usdc,
            40_000_000 * USD,
        )
        await rpc.call("evm_increaseTime", [365 * 86_400])
        await keeper.made.harness.anvil.mine()
        assert await env.compare(count) > before, "interest alone makes more liquidatable"

        book = env.venue.book
        lost = next(key for key in book.keys if book.packed(key))
        book.load([(lost, b"")])
        env.indexer._audit_row = book.row(lost) // AUDITED_POSITIONS * AUDITED_POSITIONS
        await keeper.made.harness.anvil.mine()
        await env.follow()
        assert env.indexer.repaired == 1
        assert book.packed(lost)


async def test_an_auction_skips_large_looped_positions_and_moves_derived_prices(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        env, market = await Env().build(keeper), keeper.made
        loops = [
            step
            for member in range(2, 72)
            for step in env.position(member, env.staked, 200 * ETHER, market.weth, 220 * ETHER, 1)
        ]
        borrower = env.position(1, env.staked, 10 * ETHER, market.usdc, 16_700 * USD)
        await env.crowd.act([*loops, *borrower])
        await env.start(Store(":memory:"))
        await env.venue.view((), await env.follow())
        assert env.venue.scores.near_count == 71
        await env.venue.find_feeds(await keeper.chain.head())
        _, view = await env.venue.forecast({symbol("WETH"): 1_800 * E8})
        assert [account.account[12:] for account in view.accounts] == [env.crowd.address(1)]
