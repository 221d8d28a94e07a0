"""Read and rescue the guarded loans in all lending markets of one EVM chain (a `GuardedVenue`).

One RPC call reads every position, the guard's balances, what the funding sources ask for, and the
arrival of every transfer, all at the same block. The sources (`keeper.guard.sources`) list and
build the rescues.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice

import trio

from keeper.bridges.known import chain_name
from keeper.chain.concurrent import gather
from keeper.chain.gas_estimates import CallKind
from keeper.common.chains.facts import FACTS, crash_refusal
from keeper.common.condition import State
from keeper.common.errors import RemoteFault
from keeper.common.formatting import duration, short
from keeper.common.reasons import Reason
from keeper.common.timing.clock import NEVER
from keeper.common.units import ChainId, ceil_div
from keeper.guard.loans.helper_contracts import HelperContracts
from keeper.guard.loans.liquidation_watch import LiquidationWatch
from keeper.guard.loans.tasks import had_no_effect
from keeper.guard.port import AccountReading, Phase, RescueProgress, Reserve, VenueReading
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.guard.sources.keeper_funds import keep_for
from keeper.guard.sources.port import (
    Debt,
    GuardedLoan,
    LendingReading,
    LoanSource,
    Prepared,
    SourceOffer,
    SourceServices,
    simulated_gas,
)
from keeper.venues.loans import repay_helper
from keeper.venues.loans.gas_reserve import GasNeed, rescue_gas
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.protocols import PlugInMarket

CONFIRMATION_BLOCKS, MIN_CONFIRMATION_S = 2, 2
SAMPLE_BLOCKS, MAX_BLOCK_S = 100, 15
"""The block time is averaged over some blocks, and capped because the chain may have halted."""
FIRST_CHECK_S = 3.0
"""How long a reading waits for the first check of a route."""
UNCHECKED_S = 1.0
"""The time between two readings until every order has had its first check."""
PLUG_IN_S = 8.0
"""How long the other markets of a chain wait while a plug-in loads its caches."""


@dataclass(frozen=True, slots=True)
class LendingServices:
    """What the `LendingChain`s of all chains share.

    Args:
        shared: the services of the sources.
        sources: returns the funding sources, with their stored records loaded.
        market_of: returns the market of a venue's name.
        refresh: makes the sources' requests that are due.
    """

    shared: SourceServices
    sources: Callable[[], Sequence[LoanSource]]
    market_of: Callable[[str], LendingMarket]
    refresh: Callable[[], Awaitable[None]]


class LendingChain:
    """The guarded accounts of one chain."""

    def __init__(
        self, chain: ChainId, services: LendingServices, liquidations: LiquidationWatch
    ) -> None:
        self.chain, self._services, self.liquidations = chain, services, liquidations
        self._balances, self._tracker = services.shared.balances, services.shared.tracker
        self._clock, self._reading = self._balances.clock, LendingReading(chain)
        self._block_s, self._epoch_s = 0, 0.0
        self._last_new_block_at, self._last_final_repayment_block = NEVER, 0
        self._debts: dict[Debt, None] = {}
        self._reverted: set[bytes] = set()
        self.helpers = HelperContracts(chain, services.shared)

    async def read(
        self, accounts: Sequence[GuardedAccount], rescues: Sequence[Rescue], *, urgent: bool
    ) -> VenueReading:
        """Read the chain once; again only if the first answer shows tokens that are new."""
        services = self._services
        if urgent and not services.shared.for_fee:
            self._balances.poll_faster()
        if not self._block_s:
            self._block_s = await self._measure_block_time()
        groups: dict[LendingMarket, list[GuardedAccount]] = defaultdict(list)
        for account in accounts:
            groups[services.market_of(account.venue)].append(account)
        readings: dict[bytes, AccountReading | str] = {}
        await self._load(groups, readings)
        arrivals = await self._read_once(groups, rescues, readings)
        if await self._load(groups, readings):
            arrivals = await self._read_once(groups, rescues, readings)
        if self._track_new_debts():
            with trio.move_on_after(FIRST_CHECK_S):
                await services.refresh()
            arrivals = await self._read_once(groups, rescues, readings)
        progress = await self._progress(rescues, arrivals)
        reading, sources = self._reading, services.sources()
        offers, reserves = self._offers(sources)
        accounts_read = self._account_readings(offers, sources)
        readings |= accounts_read
        self.helpers.follow(reading, offers, accounts_read.values(), progress.values())
        for source in sources:
            source.follow(progress, reading)
        for entry in progress.values():
            if entry.phase in (Phase.DONE, Phase.FAILED):
                self._tracker.forget(entry.rescue)
        guarded = {account.key for account in accounts}
        liquidations = self.liquidations.observe(reading.funds.number, guarded, reading.loans)
        is_unchecked = any(offer.is_unchecked for own in offers.values() for offer in own)
        age_s, stalled = self._age()
        return VenueReading(
            readings, reserves, progress, interval_s=min(self._block_s, 2), age_s=age_s,
            stalled=stalled, liquidations=liquidations, pause_s=UNCHECKED_S * is_unchecked,
        )  # fmt: skip

    def _offers(
        self, sources: Sequence[LoanSource]
    ) -> tuple[dict[bytes, list[SourceOffer]], dict[str, Reserve]]:
        """Return the offers by account key, and their reserves as the first source values them."""
        offers: dict[bytes, list[SourceOffer]] = {key: [] for key in self._reading.loans}
        reserves: dict[str, Reserve] = {}
        for source in sources:
            for key, loan in self._reading.loans.items():
                for offer in self._offers_of(source, loan):
                    offers[key].append(offer)
                    if offer.reserve is not None:
                        reserves.setdefault(offer.terms.reserve, offer.reserve)
        return offers, reserves

    def _offers_of(self, source: LoanSource, loan: GuardedLoan) -> list[SourceOffer]:
        try:
            return list(source.offers(loan, self._reading))
        except Exception as error:  # noqa: BLE001 the other sources and loans must still work
            return [source.broken_offer(error)]

    def _account_readings(
        self, offers: Mapping[bytes, Sequence[SourceOffer]], sources: Sequence[LoanSource]
    ) -> dict[bytes, AccountReading]:
        conditions = (one for source in sources for one in source.conditions())
        bad, readings = [one for one in conditions if one.state is State.BAD], {}
        origins = {
            key: dict.fromkeys(offer.origin_gas for offer in own if offer.origin_gas)
            for key, own in offers.items()
        }
        served = Counter(at for own in origins.values() for at in {need.chain for need in own})
        for key, loan in self._reading.loans.items():
            own = offers[key]
            keep_for(self._balances, loan, own)
            steps = frozenset(step for offer in own for step in offer.steps)
            needs = steps, *simulated_gas(own)
            here = self._reading.shared(needs, partial(self._gas_need, *needs))
            readings[key] = AccountReading(
                loan.position,
                tuple(offer.terms for offer in own),
                gas=(here, *(replace(need, loans=served[need.chain]) for need in origins[key])),
                orders=tuple(offer.order for offer in own if offer.order),
                warnings=(
                    *(one.cause for one in bad if one.subject == short(loan.account.owner)),
                    *self.helpers.warnings,
                    *filter(None, [loan.position.warning]),
                ),
            )
        return readings

    def _gas_need(self, steps: frozenset[CallKind], repayment: int, sale: int) -> GasNeed:
        delivers, unwinds = CallKind.BRIDGE_DELIVERY in steps, CallKind.UNWIND in steps
        units = rescue_gas(
            self._balances.gas,
            self.chain,
            delivers=delivers,
            unwinds=unwinds,
            repayment=repayment,
            sale=sale,
        )
        return replace(self._balances.gas_need(self.chain, units), loans=len(self._reading.loans))

    def _age(self) -> tuple[float, str]:
        """Return how much older than a usual block the reading is, and why.

        The timestamp reveals an endpoint that lags while it advances. On a chain that makes blocks
        on demand, only the time since the last new block reveals one that has stopped.
        """
        now, funds = self._clock.now(), self._reading.funds
        block_age_s = funds.age.seconds + max(now - funds.read_at, 0) * (funds.read_at > NEVER)
        unchanged_s, name = now - self._last_new_block_at, chain_name(self.chain)
        age_s = max(block_age_s, unchanged_s) - CONFIRMATION_BLOCKS * self._block_s
        if funds.age.stale:
            return max(age_s, funds.age.seconds), funds.age.stale
        if age_s <= 0:
            return 0, ""
        if block_age_s > unchanged_s:
            return age_s, f"the newest block of {name} is {duration(int(block_age_s))} old"
        return age_s, f"{name} has shown no new block for {duration(int(unchanged_s))}"

    async def _measure_block_time(self) -> int:
        if facts := FACTS.get(self.chain):
            return ceil_div(facts.block_ms, 1_000)
        chain = self._balances.chains[self.chain]
        head = await chain.head()
        blocks = min(head.ref.number, SAMPLE_BLOCKS)
        (first,) = await chain.by_number([head.ref.number - blocks])
        return max(min(ceil_div(head.timestamp - first.timestamp, max(blocks, 1)), MAX_BLOCK_S), 1)

    async def _load(
        self,
        groups: dict[LendingMarket, list[GuardedAccount]],
        errors: dict[bytes, AccountReading | str],
    ) -> bool:
        """Let the markets update their caches, and drop one that fails, so the others are read."""
        # The markets measure their caches' ages with this time, so it must not follow a clock step.
        self._epoch_s = self._epoch_s or self._clock.unix() - self._clock.now()
        loaded, now_s = False, int(self._epoch_s + self._clock.now())
        for market, accounts in list(groups.items()):
            is_alone = len(groups) == 1
            limit_s = PLUG_IN_S if isinstance(market, PlugInMarket) and not is_alone else math.inf
            cause = f"the market's plug-in did not answer within {PLUG_IN_S:.0f} s"
            try:
                with trio.move_on_after(limit_s):
                    loaded |= await market.refresh([account.owner for account in accounts], now_s)
                    continue
            except (ValueError, RemoteFault) as error:
                if is_alone and isinstance(error, RemoteFault):
                    raise
                cause = str(error)
            errors.update((account.key, cause) for account in groups.pop(market))
            loaded = True
        return loaded

    async def _read_once(
        self,
        groups: Mapping[LendingMarket, Sequence[GuardedAccount]],
        rescues: Sequence[Rescue],
        errors: dict[bytes, AccountReading | str],
    ) -> list[list[bytes]]:
        """Replace the last reading, and return the arrival outputs of each rescue."""
        balances, sources = self._balances, self._services.sources()
        owners = {market: [one.owner for one in accounts] for market, accounts in groups.items()}
        markets = {one.key: market for market, accounts in groups.items() for one in accounts}
        market_reads = [market.reads(owners[market]) for market in groups]
        arrival_reads = [self._tracker.transfers.arrival_reads(rescue) for rescue in rescues]
        asked = dict.fromkeys(call for one in sources for call in one.reads(markets, self._debts))
        calls = [repay_helper.deployed_read(), *asked]
        calls += [call for reads in (*market_reads, *arrival_reads) for call in reads]
        funds, all_outputs = await balances.read(self.chain, calls)
        if funds.number < self._last_final_repayment_block:
            cause = f"the endpoint is at block {funds.number}, behind a final repayment"
            raise RemoteFault(chain_name(self.chain), Reason.MISSING_BLOCK, cause)
        if funds.number != self._reading.funds.number or self._last_new_block_at == NEVER:
            self._last_new_block_at = self._clock.now()
        outputs, loans = iter(all_outputs), {}
        has_repay_helper = repay_helper.is_deployed(next(outputs))
        answers = {call: next(outputs) for call in asked}
        for (market, accounts), reads in zip(groups.items(), market_reads, strict=True):
            rows = list(islice(outputs, len(reads)))
            try:
                positions = market.positions(owners[market], rows, funds.timestamp)
            except ValueError as error:
                positions = [str(error)] * len(accounts)
            if market.native_price:
                balances.native_prices[self.chain] = market.native_price
            for account, position in zip(accounts, positions, strict=True):
                if isinstance(position, str):
                    errors[account.key] = position
                else:
                    at_block = replace(position, block=funds.number)
                    loans[account.key] = GuardedLoan(account, market, at_block)
        largest = balances.gas.units(self.chain, CallKind.UNWIND)
        self._reading = LendingReading(
            self.chain, funds, loans, answers,
            max(MIN_CONFIRMATION_S, CONFIRMATION_BLOCKS * self._block_s), has_repay_helper,
            crash_refusal(self.chain, largest, balances.gas_price(self.chain)),
        )  # fmt: skip
        return [list(islice(outputs, len(reads))) for reads in arrival_reads]

    def _track_new_debts(self) -> bool:
        """Add the balances and routes of new debts to the readings; return whether there is one."""
        routes = self._services.shared.routes
        debts = {
            (debt.token, debt.contract or loan.market.contract)
            for loan in self._reading.loans.values()
            for debt in loan.position.debts
        }
        new = sorted(debts - self._debts.keys())
        self._debts |= dict.fromkeys(new)
        for token, _ in new:
            self._balances.track(self.chain, token)
            for route in routes.into(self.chain):
                if route.bridge.tokens(route.crossing)[1] == token:
                    routes.keep_checked(route)
        return bool(new)

    async def _progress(
        self, rescues: Sequence[Rescue], arrivals: Sequence[Sequence[bytes]]
    ) -> dict[bytes, RescueProgress]:
        tracker, funds, by_id = self._tracker, self._reading.funds, {}
        tasks = [await tracker.tasks.ledger_entry(rescue) for rescue in rescues]
        for rescue, task, arrival in zip(rescues, tasks, arrivals, strict=True):
            progress = by_id[rescue.id] = tracker.progress(rescue, task, funds, arrival)
            if progress.phase is Phase.DONE and rescue.crossing is None and task is not None:
                self._last_final_repayment_block = max(
                    self._last_final_repayment_block, task.outcome.block
                )
        self._reverted = {key for key, entry in by_id.items() if entry.phase is Phase.REVERTED}
        return by_id

    async def confirm(self, rescues: Sequence[Rescue]) -> set[bytes]:
        """Ask for receipts, because the ledger may not have noticed a reorg yet."""
        tracker, number = self._tracker, self._reading.funds.number
        tasks = [(rescue.id, await tracker.tasks.ledger_entry(rescue)) for rescue in rescues]
        # The ledger may have recorded another outcome since the reading.
        outcomes = {
            rescue_id: task.outcome
            for rescue_id, task in tasks
            if task
            and (had_no_effect(task) if rescue_id in self._reverted else task.outcome.succeeded)
        }
        mined = {
            rescue_id: outcome for rescue_id, outcome in outcomes.items() if outcome.block_hash
        }
        replaced = outcomes.keys() - mined.keys()  # they gave up their nonce and have no receipt
        chain = self._balances.chains[self.chain]
        receipts = await chain.receipts([outcome.transaction for outcome in mined.values()])
        return replaced | {
            rescue_id
            for (rescue_id, outcome), receipt in zip(mined.items(), receipts, strict=True)
            if receipt is not None
            and receipt.block.hash == outcome.block_hash
            and receipt.block.number <= number
        }

    def _source_of(self, rescue: Rescue) -> LoanSource:
        (source,) = (one for one in self._services.sources() if one.owns(rescue))
        return source

    async def prepare(self, drafts: Sequence[Rescue]) -> list[Prepared]:
        """Let each draft's source add the transactions. The sources work concurrently."""
        batches: dict[LoanSource, list[Rescue]] = defaultdict(list)
        owners = [self._source_of(draft) for draft in drafts]
        for source, draft in zip(owners, drafts, strict=True):
            batches[source].append(draft)
        jobs = [partial(self._prepare, source, batch) for source, batch in batches.items()]
        results = dict(zip(batches, map(iter, await gather(jobs)), strict=True))
        return [self._with_limits(next(results[source])) for source in owners]

    async def _prepare(self, source: LoanSource, drafts: Sequence[Rescue]) -> Sequence[Prepared]:
        try:
            return await source.prepare(drafts, self._reading)
        except Exception as error:  # noqa: BLE001 the other sources' rescues must still be sent
            return [source.cause_of(error)] * len(drafts)

    def _with_limits(self, rescue: Prepared) -> Prepared:
        """Add the deadline and the fee cap of a rescue's transactions."""
        if not isinstance(rescue, Rescue) or not rescue.sends:
            return rescue
        chain, position = rescue.sends[-1].chain, self._reading.loans[rescue.account].position
        # The gas may cost as much as the liquidation penalty (`at_stake`). A sale beyond the
        # debt avoids no penalty but rebalances a hedge, and may spend 5 % of that part.
        at_stake = max(position.at_stake, (rescue.amount - position.debt) // 20)
        worth = rescue.earned if self._services.shared.for_fee else at_stake
        return rescue.changed(
            deadline=rescue.deadline or self._tracker.tasks.deadline(chain),
            fee_cap=self._balances.to_wei(chain, worth),
        )

    async def rehearse(self, draft: Rescue) -> str:
        """Return why a draft would fail if it were due, or an empty string."""
        return await self._source_of(draft).rehearse(draft, self._reading)

    async def execute(self, rescue: Rescue) -> None:
        """Send a stored rescue, and deliver it if it is a transfer."""
        await self._tracker.execute(rescue)
