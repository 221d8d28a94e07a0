"""Scenario: atomic flows move collateral across three chains, each on the best current route.

price falls ─▶ an account nears liquidation ─▶ its owner withdraws a reserve ─▶ flows:
1  the cheapest maker's lane                    hub ─▶ venue
   a griefer makes that maker lock, then does not lock and loses its deposit
2  that lane is full: via the third chain       hub ─▶ third ─▶ venue
   a breaker stops that maker
3  that lane is stopped: the next best          hub ─▶ venue
an order requests more collateral by a deadline, and a keeper's filling policy delivers it
meanwhile, one flow reduces a long at one venue and a short at another, both or neither
price falls further ─▶ an identical position without flows is liquidated, and this one is not

A maker pays on one chain and is paid on another. Its lane is one such direction, and is cursed when
a circuit breaker stops it. A payer first pledges a deposit, and then locks its amount (`prepare`).
The makers `near` and `far` offer the direct lane; `over` and `on` offer the two hops of the detour.
"""

from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from functools import partial
from typing import Any

from keeper.chain.concurrent import gather
from keeper.chain.index.table import Table
from keeper.common.abi import word
from keeper.common.errors import LocalError
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts.order import resolve
from keeper.contracts.records.escrow import Flow, FlowLeg, FlowTerms
from keeper.contracts.records.positions import accounts, funding
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.results import ChainFacts, read_chains, read_store
from keeper.devnet.scenarios.liquidation import (
    MARKET,
    Options,
    all_sealed,
    cut_passed,
    until,
    wait_until_idle,
)
from keeper.devnet.scenarios.report import unhealthy
from keeper.devnet.sizing import added_margin_ppm, lowered_leverage_ppm, usual_age_s
from keeper.devnet.traders import FIRST_ACCOUNT, USD, Trader, TraderActions, make_trader
from keeper.flows.deadline import RequiredDeposit, make_order
from keeper.flows.health import seconds_above
from keeper.flows.migration import (
    collateral_shortfall,
    quote_exact_output,
    route_legs,
    token_amount_for,
)
from keeper.flows.offer_statistics import LoggedEvent, deliveries, flows_by_offer
from keeper.flows.offers import MakerOffer, OfferState, build_graph, open_obligations
from keeper.flows.payments import payments
from keeper.flows.terms import make_flow
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks
from keeper.network.deploy.contract_calls import transaction
from keeper.route.graph import Place
from keeper.route.quote import RouteRequest, check_quote
from keeper.snapshot.settlement.flow import ABORT, COMMIT
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.scenarios.clusters import kill_all
from tests.support.scenarios.events import read_all_events
from tests.support.scenarios.flow_actors import GAS_LIMIT, FlowActors, Party
from tests.support.scenarios.flows_report import (
    FlowScenarioRecord,
    ScenarioFlow,
    ScenarioOrder,
    make_report,
)
from tests.support.scenarios.hedged_pair_flow import HedgedOwner, PlannedReduction

COLLATERAL, RESERVE, INVENTORY = 10_000 * USD, 40_000 * USD, 30_000 * USD
LEVERAGE_PPM = 6 * PPM
NEAR_PPM = 1_800_000
"""The health at which the owner acts. It leaves enough time for the slowest route."""
TARGETS_PPM = (2_000_000, 2_300_000, 2_600_000)
STEP_PPM, MAX_STEPS = -10_000, 40
DEPOSIT_PPM = 10_000
PLEDGE_S, LOCK_S = 60, 180
"""Seconds within which payers must pledge, and lock."""
GRIEF_PLEDGE_S, GRIEF_LOCK_S = 10, 30
"""Short deadlines, for chains with one-second blocks that are final three blocks deep."""
GAP_PPB = 1_000_000
"""How far a route may fall short of the proven optimum, to allow for fixed fees and rounding."""
ORDER_INPUT, ORDER_OUTPUT = 2_000 * USD, 1_990 * USD
"""The order's input on the hub, and its output at the venue."""
ASSET = symbol("USDC")


async def run(cluster: Cluster, options: Options, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a running cluster of three chains and return its report."""
    async with publishing_prices(cluster) as (feeds, _):
        return await _FlowsScenario(cluster, feeds, options, announce).play()


def _tables(facts: Mapping[ChainId, ChainFacts]) -> dict[ChainId, Table]:
    return {chain: chain_facts.table for chain, chain_facts in facts.items()}


def _usdc_for(micro_usd: int) -> int:
    return token_amount_for(micro_usd, price_e8=10**8, decimals=6, haircut_ppm=0)


@dataclass
class _FlowsScenario:
    """The scenario's participants and steps."""

    cluster: Cluster
    feeds: Feeds
    options: Options
    announce: Announce
    fillers: list[bytes] = field(default_factory=list)
    minted: dict[tuple[ChainId, bytes], int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        cluster, price = self.cluster, self.feeds.prices[MARKET]
        # The health is about 2 at first, so twice the added margin keeps it there.
        leverage_ppm = lowered_leverage_ppm(LEVERAGE_PPM, 2 * added_margin_ppm(cluster.parameters))
        self.owner, self.twin = (
            make_trader(cluster, at, COLLATERAL, leverage_ppm, price) for at in range(2)
        )
        names = ("near", "over", "on", "far", "griefer")
        self.near, self.over, self.on, self.far, self.griefer = (
            Party(name, cluster.hub.key(FIRST_ACCOUNT + 2 + at)) for at, name in enumerate(names)
        )
        self.makers = (self.near, self.over, self.on, self.far)
        self.hub, self.venue, self.third = sorted(cluster.chains)[:3]
        self.hedge = HedgedOwner(cluster, 2 + len(names), price, (self.venue, self.third))
        traders = (Party("owner", self.owner.secret), Party("twin", self.twin.secret))
        self.actors = FlowActors(cluster, (*self.makers, self.griefer, *traders, self.hedge.party))
        near, over, on, far = (maker.address for maker in self.makers)
        self.offers = (  # the numbers are the fee in ppm, and the median and p95 time in ms
            MakerOffer(near, self.hub, self.venue, ASSET, 300, 10_000, 20_000),
            MakerOffer(over, self.hub, self.third, ASSET, 200, 12_000, 25_000),
            MakerOffer(on, self.third, self.venue, ASSET, 200, 12_000, 25_000),
            MakerOffer(far, self.hub, self.venue, ASSET, 900, 10_000, 20_000),
        )

    async def play(self) -> dict[str, Any]:
        """Run all steps and return the report."""
        cluster = self.cluster
        await self._open_positions()
        await self._lower_price_to_near_limit()
        await self._withdraw_reserve()
        committed = [await self._migrate("over the cheapest lane", TARGETS_PPM[0])]
        grief = await self._grief()
        committed.append(
            await self._migrate("past a lane without capacity", TARGETS_PPM[1], kill=True)
        )
        await self._pause_maker(self.over)
        committed.append(await self._migrate("past a cursed lane", TARGETS_PPM[2]))
        results: list[Any] = await gather([self._order, self._reduce_pair])
        order, (pair, reduced) = results
        await self._lower_price_until_twin_fails()
        await self._finish(grief, ABORT, GRIEF_LOCK_S + 60)
        await wait_until_idle(cluster, "everything cleared", self.options.timeout_s(120))
        self.announce("computing the report")
        facts = await read_chains(cluster)
        stores = [await read_store(keeper) for keeper in cluster.keepers]
        balances = {
            (chain, address): await self.actors.token_balance(chain, address)
            for chain in cluster.chains
            for address in self.actors.parties
        }
        record = FlowScenarioRecord(
            tuple(committed),
            grief,
            order,
            pair,
            reduced,
            self.hedge.positions(facts),
            {party.address: party.name for party in self.actors.parties.values()},
            self.owner.account,
            self.twin.account,
            self.minted,
            balances,
        )
        return await make_report(self.actors, facts, stores, record)

    # Setup.

    async def _open_positions(self) -> None:
        self.announce(
            "positions are opened, one pair of them hedged; makers hold funds on three chains"
        )
        actions = TraderActions(self.cluster, [self.owner, self.twin])
        await gather([actions.fund, self._fund_parties])
        await self.cluster.wait("a sealed view", all_sealed, 90)
        await gather([actions.deposit_and_request_credit, self.hedge.deposit_and_request_credit])
        await gather([self._fund_keepers, self._deposit_reserve])
        await self.cluster.skip_finality()
        seconds = self.options.timeout_s(60)

        async def credited() -> bool:
            return await actions.credited() == 2 and await self.hedge.credited()

        async def open_at_venue(traders: TraderActions) -> None:
            last = await traders.open()
            await self.cluster.skip_finality()
            await self.cluster.wait("a cut with all", cut_passed(traders.venue.id, last), seconds)

        await until("four sealed credits", credited, seconds)
        await gather([partial(open_at_venue, traders) for traders in (actions, *self.hedge.sides)])

    async def _fund_parties(self) -> None:
        holdings = {
            (chain, maker.address): INVENTORY
            for chain in self.cluster.chains
            for maker in self.makers
        }
        holdings[self.hub, self.griefer.address] = 2 * INVENTORY
        holdings[self.hub, self.owner.owner] = RESERVE
        await self.actors.fund(holdings)
        self.minted = holdings

    async def _fund_keepers(self) -> None:
        """Fund every keeper's settlement account, so that it can fill orders."""
        token, wallet = self.actors.token(self.venue), self.cluster.wallets[self.venue]
        self.fillers = [
            role_address(keeper.keys.operator, SenderRole.SETTLEMENT)
            for keeper in self.cluster.keepers
            if keeper.keys is not None
        ]
        mints = [
            transaction("DevToken", token, "mint", filler, 2 * ORDER_OUTPUT, gas=GAS_LIMIT)
            for filler in self.fillers
        ]
        await wallet.send(*mints)

    async def _deposit_reserve(self) -> None:
        """Put the owner's reserve into another margin account of the same owner."""
        vault, token = self.actors.contract(self.hub, "Vault"), self.actors.token(self.hub)
        sends = [
            transaction("DevToken", token, "approve", vault, RESERVE, gas=GAS_LIMIT),
            transaction("Vault", vault, "deposit", 1, token, RESERVE, gas=GAS_LIMIT),
        ]
        await self.actors.send({self.hub: {self.owner.owner: sends}})

    async def _lower_price_to_near_limit(self) -> None:
        """Lower the price until the account's health is below `NEAR_PPM`."""
        facts, prices = await read_all_events(self.cluster), self.feeds.prices
        for _ in range(MAX_STEPS):
            margin = self._margin(facts, self.owner)
            if margin.health_ppm < NEAR_PPM:
                await self.feeds.publish()
                self.announce(
                    f"{MARKET} has fallen; the account's health is {margin.health_ppm / PPM:.2f}"
                )
                return
            prices[MARKET] = prices[MARKET] * (PPM + STEP_PPM) // PPM
        raise LocalError(f"the account's health did not fall below {NEAR_PPM / PPM}")

    async def _withdraw_reserve(self) -> None:
        """Withdraw the reserve, and wait until the vault has paid it out."""
        vault, token = self.actors.contract(self.hub, "Vault"), self.actors.token(self.hub)
        owner = self.owner.owner
        request = transaction(
            "Vault", vault, "request_withdraw", 1, token, RESERVE, owner, gas=GAS_LIMIT
        )
        await self.actors.send({self.hub: {owner: [request]}})

        async def arrived() -> bool:
            return await self.actors.token_balance(self.hub, owner) >= RESERVE

        await until("the release of the reserve", arrived, self.options.timeout_s(90))
        self.announce("the reserve has left its account by a sealed release")

    # The flows.

    async def _migrate(
        self, description: str, target_ppm: int, *, kill: bool = False
    ) -> ScenarioFlow:
        """Move enough collateral to reach a target health, over the best current route."""
        facts = await read_chains(self.cluster)
        margin = self._margin(facts, self.owner)
        # `requirement` is the maintenance margin after hedges are netted.
        required = _usdc_for(collateral_shortfall(margin.equity, margin.requirement, target_ppm))
        seconds = self._safe_seconds(facts, margin)
        graph = build_graph(self.cluster.spec, await self._offer_states(facts))
        places = (Place(self.hub, ASSET), Place(self.venue, ASSET))
        quote = quote_exact_output(graph, RouteRequest(*places, required, seconds * 1000))
        if quote is None:
            raise LocalError(f"no route delivers {required} base units to the venue in {seconds} s")
        fault = check_quote(graph, quote.request, quote, GAP_PPB)
        if fault is not None:
            raise LocalError(f"a peer would refuse the route: {fault}")
        legs = route_legs(
            self.cluster.spec,
            quote,
            owner=self.owner.owner,
            account=self.owner.account,
            deposit_ppm=DEPOSIT_PPM,
        )
        flow = await self._flow(legs, PLEDGE_S, LOCK_S)
        chains = [hop.edge.destination.chain for hop in quote.hops]
        self.announce(
            f"{description}: {quote.delivered} to {' → '.join(map(str, (self.hub, *chains)))}"
        )
        await self.actors.pledge_or_lock(flow, "pledge")
        await self.actors.pledge_or_lock(flow, "prepare")
        if kill:
            await self._kill()
        # The 0 is `late`, which has a bit set for each leg that is expected not to lock in time.
        played = ScenarioFlow(description, flow, COMMIT, 0, quote, margin.health_ppm)
        await self._finish(played, COMMIT, 60)
        return played

    async def _kill(self) -> None:
        """Kill a keeper and restart it, to show that the flow does not depend on it."""
        victim = self.cluster.keepers[-1]
        await kill_all([victim])
        await victim.start()
        self.announce(f"keeper-{victim.index} was killed while the flow waited, and starts again")

    async def _reduce_pair(self) -> tuple[ScenarioFlow, PlannedReduction]:
        """Reduce a long and a short at two venues by one flow."""
        facts = await read_all_events(self.cluster)
        reduced, legs = self.hedge.reduction(facts, self._engine(facts))
        flow = await self._flow(legs, 0, LOCK_S)
        self.announce("a hedged pair is reduced at two venues, both sides or none")
        await self.actors.pledge_or_lock(flow, "prepare")
        played = ScenarioFlow(
            "that reduces a pair", flow, COMMIT, 0, None, reduced.plan.before.health_ppm
        )
        await self._finish(played, COMMIT, 60)
        return played, reduced

    async def _flow(self, legs: tuple[FlowLeg, ...], pledge_s: int, lock_s: int) -> Flow:
        committee = self.actors.contract(self.hub, "Committee")
        epoch = await self.actors.read_integer(self.hub, committee, "Committee", "current")
        now = await self.actors.now()
        # The second field distinguishes flows with identical legs. The last two are deadlines.
        terms = FlowTerms(epoch, 0, now + pledge_s if pledge_s else 0, now + lock_s)
        return make_flow(self.cluster.spec.id, terms, legs, min_lock_s=lock_s - pledge_s)

    async def _finish(self, played: ScenarioFlow, outcome: int, seconds: float) -> None:
        """Wait for a flow's outcome on every chain, and until members have paid it out."""
        flow = played.flow

        async def settled() -> bool:
            return 0 not in (await self.actors.outcomes(flow)).values()

        seconds = self.options.timeout_s(seconds)
        await until(f"the outcome of the flow {played.description}", settled, seconds)
        if set((await self.actors.outcomes(flow)).values()) != {outcome}:
            raise LocalError(f"the flow {played.description} has another outcome")

        async def paid() -> bool:
            tables = _tables(await read_all_events(self.cluster))
            return not payments(self.cluster.spec, tables, flow.id)

        await until(f"the payments of the flow {played.description}", paid, seconds)

    async def _offer_states(
        self, facts: Mapping[ChainId, ChainFacts]
    ) -> dict[MakerOffer, OfferState]:
        """Read the current condition of every offer."""
        tables = _tables(facts)
        promised = open_obligations(self.cluster.spec, tables)
        limit = _usdc_for(self.cluster.parameters.breakers.lane_capacity)
        logs = {
            chain: [LoggedEvent(*astuple(log)[:4]) for log in facts[chain].logs] for chain in facts
        }
        times = {
            (chain, at): time
            for chain, chain_facts in facts.items()
            for at, time in chain_facts.times.items()
        }
        seen = deliveries(flows_by_offer(self.cluster.spec, tables, logs, self.offers), times)
        return {
            offer: OfferState(
                await self.actors.token_balance(offer.destination, offer.maker),
                promised.get((Place(offer.destination, offer.asset), offer.maker), 0),
                limit,
                DEPOSIT_PPM,
                await self.actors.stopped(offer),
                seen[offer],
            )
            for offer in self.offers
        }

    async def _grief(self) -> ScenarioFlow:
        """Let a griefer pledge, make a maker lock its whole inventory, and then not lock."""
        near, griefer, spec = self.near.address, self.griefer.address, self.cluster.spec
        rest = await self.actors.token_balance(self.venue, near)
        amount = rest * PPM // (PPM + DEPOSIT_PPM) - 1
        deposit = amount * DEPOSIT_PPM // PPM
        legs = tuple(
            FlowLeg(
                chain=chain,
                escrow=self.actors.contract(chain, "Escrow"),
                payer=payer,
                token=spec.chain(chain).tokens[0].address,
                amount=amount,
                receiver=word(receiver),
                deposit=deposit,
            )
            for chain, payer, receiver in (
                (self.hub, griefer, near),
                (self.venue, near, griefer),
            )
        )
        flow = await self._flow(legs, GRIEF_PLEDGE_S, GRIEF_LOCK_S)
        await self.actors.pledge_or_lock(flow, "pledge")
        await self.actors.pledge_or_lock(flow, "prepare", [near])
        self.announce("a user makes the cheapest maker lock all its funds, then abandons the flow")
        return ScenarioFlow(
            "that nobody completes", flow, ABORT, late=0b1, route=None, health_ppm=0
        )

    async def _pause_maker(self, maker: Party) -> None:
        """Let the third chain's breaker stop a maker."""
        scope = maker.address.ljust(32, b"\0")
        breaker = self.actors.contract(self.third, "Breaker")
        pause = transaction("Breaker", breaker, "pause", scope, gas=GAS_LIMIT)
        await self.cluster.wallets[self.third].send(pause)
        self.announce(f"the breaker of chain {self.third} stops the maker of the second route")

    async def _order(self) -> ScenarioOrder:
        """Open an order for collateral that is due before the health can fall too low."""
        facts = await read_all_events(self.cluster)
        seconds = self._safe_seconds(facts, self._margin(facts, self.owner))
        spec, owner = self.cluster.spec, self.owner.owner
        settler, token = self.actors.contract(self.hub, "Intents"), self.actors.token(self.hub)
        deposit = RequiredDeposit(
            account=self.owner.account,
            chain=self.venue,
            settler=self.actors.contract(self.venue, "Intents"),
            vault=self.actors.contract(self.venue, "Vault"),
            token=self.actors.token(self.venue),
            amount=ORDER_OUTPUT,
        )
        onchain_order = make_order(deposit, token, ORDER_INPUT, await self.actors.now(), seconds)
        resolved = resolve(spec.id, self.hub, settler, user=owner, nonce=0, order=onchain_order)
        struct = (
            onchain_order.fill_deadline,
            onchain_order.order_data_type,
            onchain_order.order_data,
        )
        sends = [
            transaction("DevToken", token, "approve", settler, ORDER_INPUT, gas=GAS_LIMIT),
            transaction("Intents", settler, "open", struct, gas=2 * GAS_LIMIT),
        ]
        self.announce(f"an order asks for {ORDER_OUTPUT} at the venue within {seconds} s")
        await self.actors.send({self.hub: {owner: sends}})

        async def paid() -> bool:
            return await self.actors.token_balance(self.hub, settler) == 0

        await until("a delivery by a keeper, and its payment", paid, self.options.timeout_s(90))
        return ScenarioOrder(resolved.order_id, ORDER_INPUT, frozenset(self.fillers))

    # The final price fall.

    async def _lower_price_until_twin_fails(self) -> None:
        """Let the price fall until the position without flows has to be liquidated."""
        for _ in range(MAX_STEPS):
            facts = await read_all_events(self.cluster)
            unhealthy_accounts = unhealthy(self.cluster, facts, self._prices)
            if self.owner.account in unhealthy_accounts:
                raise LocalError("the account that flows had saved is unhealthy")
            if self.twin.account in unhealthy_accounts:
                self.announce("the same position without flows is below maintenance")
                for chain, read in facts.items():  # keepers are idle until they see the price
                    passed = cut_passed(chain, read.head)
                    await self.cluster.wait(
                        "a cut with the fall", passed, self.options.timeout_s(60)
                    )
                return
            await self.feeds.move(MARKET, STEP_PPM)
        raise LocalError("the position without flows never fell below maintenance")

    @property
    def _prices(self) -> dict[bytes, int]:
        return {symbol(name): price for name, price in self.feeds.prices.items()}

    def _engine(self, facts: Mapping[ChainId, ChainFacts]) -> Engine:
        """Return the margin model for the chains' records and the published prices."""
        tables = _tables(facts)
        parameters = self.cluster.parameters.margin
        ages = {it.chain: usual_age_s(it) for it in self.cluster.parameters.margin.chains}
        return Engine(Marks(self._prices, funding(self.cluster.spec, tables), parameters, ages))

    def _margin(self, facts: Mapping[ChainId, ChainFacts], trader: Trader) -> AccountMargin:
        tables, engine = _tables(facts), self._engine(facts)
        return engine.margin(engine.rows(accounts(self.cluster.spec, tables)[trader.account]))

    def _safe_seconds(self, facts: Mapping[ChainId, ChainFacts], margin: AccountMargin) -> int:
        """Return how long the account surely stays healthy.

        Raises:
            LocalError: not long enough for any route.
        """
        legs = accounts(self.cluster.spec, _tables(facts))[self.owner.account]
        seconds = seconds_above(self.cluster.parameters.margin, self._prices, legs, margin, PPM)
        if not seconds:
            raise LocalError("no time is left to move anything: the position has to be reduced")
        return seconds
