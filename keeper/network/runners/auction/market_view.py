"""Build a policy's market view from a finalized snapshot and this keeper's own funds.

    snapshot ─▶ accounts near liquidation, prices, breakers ─┐
    auction state ─▶ open tasks, free bond                   ├─▶ MarketView
    own account ─▶ inventory      chain fees ─▶ gas prices ──┘

Unknown values are omitted, never estimated, and a policy skips tasks that it has no price for. Bids
refer to subjects, so the policy receives subjects as its task ids.

`api.Wide` is a 128-bit integer, and `api.Term` holds a market's liquidation bonus.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial

import trio

from keeper.chain.gas_estimates import CallKind, GasEstimates
from keeper.chain.port import Call, Chain
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.hashing import keccak
from keeper.common.legs import LegKind
from keeper.common.observed import Observed
from keeper.common.pending_work import PendingWork
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.events import WORD_BYTES, unsigned
from keeper.margin.book import Book
from keeper.margin.columns import EQUITY, HEALTH, IMR, MMR, REQUIREMENT
from keeper.network.runners.auction.bidder import DesiredBid
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.breakers import breakers_in
from keeper.snapshot.competition.tasks.task import LiquidationTask
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.venues.port import urgent_price
from policies import api
from policies.records.bid_steps import sent_bid

BONUS_FIELD = 7
"""The field index in the struct `Market` of Perps.vy. Release 0.1.0 has the same index."""
FEE_POLL_S = 10.0
"""The poll interval for a chain's fees: about one Ethereum block, in which the base fee rises by
at most an eighth.
"""
REFRESH_S = 0.5
"""How long the first bid after a pause waits for fresh fees."""
MAX_FEE_AGE_S = 30.0
"""The age at which a chain's fees are stale, after which no policy bids on that chain."""


Place = tuple[ChainId, bytes, bytes]
"""(chain, venue, market)."""


async def read_bonuses(
    network: NetworkSpec, chain: Chain, markets: Collection[bytes]
) -> dict[Place, int]:
    """Return the fixed liquidation bonus of each market at a chain's `Perps` venue, in ppm.

    Where the award names the bonus, nothing is read.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    spec = network.chain(chain.id)
    venue = spec.contract("Perps")
    if venue is None or network.contracts.award_names_bonus:
        return {}
    symbols = sorted(markets)
    reads = [Call(venue, encode_call("Perps", "market", market)) for market in symbols]
    answers = await chain.calls(reads, (await chain.head()).ref)
    return {
        (spec.id, venue, market): unsigned(answer.output, BONUS_FIELD)
        for market, answer in zip(symbols, answers, strict=True)
        if answer.ok and len(answer.output) > BONUS_FIELD * WORD_BYTES
    }


class ExecutionCosts:
    """The known gas prices and liquidation bonuses of every chain.

    Args:
        network: the contents of network.json.
        chains: queried for fees and bonuses.
        native_markets: the market that prices each chain's native token.
        markets: the markets whose bonuses are read.
        estimates: receives each chain's gas schedule.
    """

    def __init__(
        self,
        network: NetworkSpec,
        chains: Mapping[ChainId, Chain],
        native_markets: Mapping[ChainId, bytes],
        markets: Collection[bytes],
        estimates: GasEstimates,
    ) -> None:
        self._network, self._chains, self._native_markets = network, chains, native_markets
        self._markets, self._estimates = markets, estimates
        self._prices_wei = {
            id_: Observed(partial(self._read_price_wei, chain), MAX_FEE_AGE_S, Backoff(0, 0))
            for id_, chain in sorted(chains.items())
        }
        self.bonuses: dict[Place, int] = {}
        self._uses, self._refreshes = Schedule(), Schedule()
        self._fee_reads = FailedAttempts("read of the fees for bids")
        self._bonus_reads = FailedAttempts("read of the liquidation bonuses")

    def pending(self) -> Iterator[PendingWork]:
        """Yield the reads that fail. No policy bids on a chain without their results."""
        yield from self._fee_reads.pending()
        yield from self._bonus_reads.pending()

    async def run(self) -> None:
        """Keep the fees fresh while they are in use, until cancelled."""
        async with trio.open_nursery() as nursery:
            for chain in self._chains.values():
                nursery.start_soon(self._poll_fees, chain)

    async def refresh(self) -> None:
        """Read fees that went stale while the keeper was idle; give up after `REFRESH_S`."""
        if self._refreshes.start_if_due(MAX_FEE_AGE_S):
            with trio.move_on_after(REFRESH_S):
                async with trio.open_nursery() as nursery:
                    for price in self._prices_wei.values():
                        nursery.start_soon(price.refresh, MAX_FEE_AGE_S - FEE_POLL_S)

    async def _poll_fees(self, chain: Chain) -> None:
        has_bonuses = False
        while True:
            if not has_bonuses or not self._uses.is_due(MAX_FEE_AGE_S):
                price = self._prices_wei[chain.id]
                await price.refresh()
                if not self._network.chain(chain.id).ledger:  # Bitcoin has no gas price
                    self._fee_reads.finish(chain.id, price.schedule.failure)
            if not has_bonuses:
                with self._bonus_reads.attempt(chain.id):
                    self.bonuses |= await read_bonuses(self._network, chain, self._markets)
                    has_bonuses = True
            await aligned_sleep(FEE_POLL_S)

    async def _read_price_wei(self, chain: Chain) -> int:
        """Return the base fee plus the tip that a liquidation first offers."""
        fees = await chain.fees()
        # `amsterdam` is whether the gas schedule of that Ethereum fork applies.
        self._estimates.observe(chain.id, fees.amsterdam)
        return urgent_price(fees)

    def native_price(self, chain: ChainId, snapshot: Snapshot) -> int:
        """Return the agreed price of a chain's native token in 10**-8 USD, or 0 if unknown."""
        price = snapshot.state.prices.get(self._native_markets.get(chain, b""))
        return 0 if price is None or price.stale else price.price_e8

    def gas(self, snapshot: Snapshot, *, keep_fresh: bool = True) -> tuple[api.Gas, ...]:
        """Return the gas prices of chains with known fees and a known native token price.

        With `keep_fresh`, the fees are polled for the next `MAX_FEE_AGE_S`.
        """
        if keep_fresh:
            self._uses.start()
        gas_prices = []
        for chain, price in self._prices_wei.items():
            native_price, price_wei = self.native_price(chain, snapshot), price.value
            if native_price and price_wei is not None:
                gas_prices.append(api.Gas(chain, price_wei, native_price))
        return tuple(gas_prices)


def market_view(
    setting: EpochSetting,
    snapshot: Snapshot,
    gas: tuple[api.Gas, ...],
    bonuses: Mapping[Place, int],
    *,
    tasks: Collection[LiquidationTask] = (),
    bond_free: int = 0,
    margin_account: bytes = bytes(32),
    watched: Collection[bytes] = (),
    estimates: GasEstimates | None = None,
) -> api.MarketView:
    """Return the market view of a finalized snapshot.

    Args:
        setting: the epoch's constants.
        snapshot: the finalized view.
        gas: the known gas prices per chain.
        bonuses: the known liquidation bonuses, ppm.
        tasks: the tasks open for bids.
        bond_free: this keeper's free bond, in its smallest unit.
        margin_account: this keeper's margin account, whose collateral is its inventory.
        watched: accounts to include regardless of their health.
        estimates: provides the gas of executing a task.
    """
    estimates = estimates or GasEstimates()
    parameters = snapshot.parameters(setting)
    # `bond_per_unit` is the amount of the bond's token that is worth 1 µUSD.
    margin, per_unit = parameters.margin, parameters.competition.bond_per_unit
    decimals = {market.symbol: market.decimals for market in margin.markets}
    decimals |= {asset.symbol: asset.decimals for asset in margin.assets}
    underlyings = {market.symbol: market.underlying for market in margin.markets}
    underlyings |= {asset.symbol: asset.underlying for asset in margin.assets}
    named = {margin_account, *watched, *(task.target.account for task in tasks)}
    return api.MarketView(
        view=snapshot.header.view,
        now_ms=setting.network.genesis_time_ms + snapshot.header.tick * setting.network.tick_ms,
        seed=int.from_bytes(keccak(snapshot.root)[:8], "big"),
        accounts=_accounts(snapshot.book, named, margin.near_ppm),
        prices=tuple(
            api.Price(market, price.price_e8, decimals[market], age_ms=0, coin=underlyings[market])
            for market, price in sorted(snapshot.state.prices.items())
            if not price.stale and market in decimals
        ),
        gas=gas,
        inventory=tuple(
            api.Holding(leg.chain, leg.market, api.Wide(leg.size))
            for leg in snapshot.legs.get(margin_account, ())
            if leg.kind is LegKind.COLLATERAL and leg.size > 0
        ),
        tasks=tuple(
            _task(task, per_unit, bonuses, estimates.units(task.target.chain, CallKind.AWARD))
            for task in tasks
        ),
        breakers=_breakers(snapshot),
        heads=tuple((ref.chain, ref.number) for ref in snapshot.header.cut),
        bond_free=bond_free // per_unit,
    )


def desired_bids_of(
    decisions: Iterable[api.Decision],
    tasks: Mapping[bytes, LiquidationTask],
    standing: Collection[bytes] = (),
) -> list[DesiredBid]:
    """Convert a policy's acts into bids for existing tasks, priced from 0 to the agreed bonus.

    The venue may pay more than this minimum bonus, but the rules reject a higher bid. A policy is
    untrusted code, so its price may be any number. `standing` are the subjects that are only near
    liquidation. If bids follow the bonus, `tasks` must be those that the policy saw.
    """
    bids = []
    for act in decisions:
        task = tasks.get(act.task) if isinstance(act, api.Act) else None
        if isinstance(act, api.Act) and task is not None and act.price >= 0:
            bid = sent_bid(act.price, task.bonus, is_fixed=bool(act.fixed))
            near = act.task in standing
            bids.append(DesiredBid(act.task, bid.price, task.value, act.profit, near, sent=bid))
    return bids


def _breakers(snapshot: Snapshot) -> tuple[api.Breaker, ...]:
    # The board lists the tripped breakers. `grades` holds the level of each restricted action.
    board = breakers_in(snapshot.state.rules).board
    return tuple(
        api.Breaker(trip.scope, int(action), int(level))
        for trip in board
        for action, level in trip.grades
    )


def _task(
    task: LiquidationTask, bond_per_unit: int, bonuses: Mapping[Place, int], gas_units: int
) -> api.Task:
    target = task.target
    place = (target.chain, target.venue, target.market)
    return api.Task(
        task=target.subject,
        account=target.account,
        chain=target.chain,
        venue=target.venue,
        market=target.market,
        max_size=api.Wide(task.size),
        terms=(api.Term(target.market, bonuses.get(place, task.bonus_ppm)),),
        # `reserve` is the minimum bid, and `lock` is the part of the bond that a winner risks.
        reserve=task.reserve,
        lock=task.lock // bond_per_unit,
        gas_units=gas_units,
    )


def _accounts(book: Book, named: Collection[bytes], near_ppm: int) -> tuple[api.Account, ...]:
    """Return the named accounts that have a margin and those nearest to liquidation, sorted."""
    others = book.without(named)
    near = (others & book.columns.near(near_ppm)).nonzero()[0]
    # No policy receives a view with more accounts, so the keeper would not bid at all.
    room = max(0, api.MAX_ACCOUNTS - len(named))
    if len(near) > room:
        near = near[book.columns.health[near].argsort(kind="stable")[:room]]
    chosen = ~others & book.columns.priced
    chosen[near] = True
    rows = (book.exact(row)[chosen].tolist() for row in (EQUITY, IMR, MMR, REQUIREMENT, HEALTH))
    legs = book.positions.packed(chosen.nonzero()[0])
    return tuple(map(api.Account, book.select(chosen), *rows, legs, strict=False))
