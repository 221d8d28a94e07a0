"""Run the hedging policy, which keeps this keeper's accounts and funds delta-neutral.

    finalized snapshot ─▶ own and configured accounts, prices, breakers ─┐
    venues' heads ─▶ credit, fees, funding, latency ─────────────────────┼▶ policy process ─▶ Act
    own tokens, pending orders ──────────────────────────────────────────┘           validated │
    an order, pending until a cut includes its trade ◀─────────────────────────────────────────┘

The venue identifies the owner by the sender, so only this keeper's accounts can trade. An order
counts as executed from the moment it is sent, so that the next view does not repeat it.

A cut is the final block of each chain that a snapshot is based on. A credit is the margin that the
network lets an account use at one venue. An act is a policy's decision.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import structlog
import trio

from keeper.chain.port import Call, Chain, Simulation
from keeper.common.abi import balance_of
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts import decode_result, encode_call
from keeper.contracts.calls import step_call
from keeper.contracts.port import Call as ContractCall
from keeper.policy_runtime.auction.market_view import ExecutionCosts, market_view
from keeper.policy_runtime.context import NodeContext
from keeper.policy_runtime.deleverage import OWN_ACCOUNTS
from keeper.policy_runtime.loop import Decider, PolicyLoop, configured_policy
from keeper.policy_runtime.orders import wait_for_order
from keeper.settings.config import Config
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec
from keeper.snapshot.derive import EpochSetting, Snapshot
from keeper.transactions.accounts import account_of
from keeper.transactions.executor import Executor
from keeper.transactions.key_derivation import role_address
from keeper.transactions.profiles import HEDGE_PROFILE
from keeper.transactions.request import Mode, SenderRole
from policies import api
from policies.api import Act, PlanStep, Venue, Wide
from policies.hedging import task_of, underlying_of

log = structlog.get_logger(__name__)

KIND = "hedging"
POLL_S = 2.0
"""The poll interval for the venues."""
READ_TIMEOUT_S = 6.0
"""The time for the three requests that read one chain."""
ASSUMED_LATENCY_MS = 45_000
"""The assumed time from an order to its fill until one is measured: feeds update within 40 s."""
UNUSED_CREDIT_PPM = 50_000
"""The share of the credit kept unused, because prices move before an order is filled."""
COOLDOWN_S = 30.0
"""The cooldown after a venue rejects an order."""
RENEW_S = 90
"""Credit that expires this soon is renewed at the same amount, so that it outlasts an order."""
MAX_RECENT_TRADES = 32
"""Recent trades kept for `keeper hedge explain`."""

Place = tuple[bytes, ChainId, bytes]
"""(account, chain, market)."""


@dataclass(slots=True)
class PendingOrder:
    """A pending order: its change to the position, and when it was sent."""

    size: int
    since: float
    block: int = 0
    """The block that filled it; 0 while it is pending."""


@dataclass(frozen=True, slots=True)
class HedgeStep:
    """A validated step of an act."""

    place: Place
    index: int
    size: int
    """The signed change to the position."""
    step: Step


class Hedger(PolicyLoop):
    """Trades for this keeper's own accounts as its policy decides.

    Args:
        network: the descriptor.
        owner: the keeper's address for urgent transactions, which owns the margin accounts.
        wallet: the address that holds the keeper's tokens on every chain.
        policy: chooses the trades.
        executor: sends the transactions.
        chains: queried for venues and tokens.
        build_view: builds a market view from a snapshot.
        credit: µUSD to request at every venue for the first account. Others keep their credit.
    """

    def __init__(
        self,
        network: NetworkSpec,
        owner: bytes,
        wallet: bytes,
        policy: Decider,
        executor: Executor,
        chains: Mapping[ChainId, Chain],
        build_view: Callable[[Snapshot], api.MarketView],
        credit: int = 0,
    ) -> None:
        super().__init__(policy, POLL_S)
        self._accounts = {network.account(owner, at): at for at in range(OWN_ACCOUNTS)}
        self._network, self._wallet = network, wallet
        self._executor, self._chains, self._build_view = executor, chains, build_view
        self._credit = credit
        self._sent: dict[Place, list[PendingOrder]] = {}
        self._latency_ms = dict.fromkeys(chains, ASSUMED_LATENCY_MS)
        self._cooldown_until: dict[Place, float] = {}
        self._credits: dict[tuple[bytes, ChainId], tuple[int, int]] = {}
        """The wanted credit at a venue in µUSD, and the seconds until it expires."""
        self._credit_requested_at: dict[tuple[bytes, ChainId], float] = {}
        self._unknown_orders: set[ChainId] = set()
        """Chains with a pending order of unknown size, from the owner or from an earlier run."""
        self._funds: dict[ChainId, list[api.Holding]] = {}
        """The wallet's tokens at each chain's last successful read."""
        self._read_errors: dict[ChainId, str] = {}
        self._paused = ""
        self._last_view: api.MarketView | None = None
        self._decisions: tuple[api.Decision, ...] = ()
        self._trades: deque[dict[str, Any]] = deque(maxlen=MAX_RECENT_TRADES)

    def on_final(self, snapshot: Snapshot) -> None:
        """Receive a finalized view, and drop the pending orders whose trades it includes."""
        for place, orders in list(self._sent.items()):
            cut = snapshot.cut.get(place[1])
            self._sent[place] = [
                order
                for order in orders
                if not order.block or cut is None or cut.number < order.block
            ]
        super().on_final(snapshot)

    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        base_view = self._build_view(snapshot)
        venues = await self._read_chains(base_view)
        if self._executor.mode is Mode.LIVE:
            self._renew_credit(nursery)
        paused = self._pause_reason(venues)
        if paused and paused != self._paused:
            log.warning("hedging_paused", error=paused)
        self._paused = paused
        if paused:
            return
        funds = [holding for holdings in self._funds.values() for holding in holdings]
        view = msgspec.structs.replace(
            base_view,
            inventory=tuple(sorted(funds, key=lambda holding: (holding.chain, holding.asset))),
            venues=tuple(
                sorted(venues, key=lambda venue: (venue.account, venue.chain, venue.market))
            ),
        )
        outcome = await self._policy.decide(view)
        self._last_view, self._decisions = view, tuple(outcome.decisions)
        for act in outcome.decisions:
            for step in _steps_of(act):
                assert isinstance(act, Act)
                validated = self._validate(view, step)
                if not isinstance(validated, str) and self._in_cooldown(validated.place):
                    continue
                if isinstance(validated, str):
                    log.warning("hedge_refused", task=act.task.hex(), error=validated)
                    continue
                order = PendingOrder(validated.size, trio.current_time())
                self._sent.setdefault(validated.place, []).append(order)
                nursery.start_soon(self._trade, view, act, validated, order)

    # the policy's view

    async def _read_chains(self, base_view: api.MarketView) -> list[Venue]:
        """Return the markets of the chains that respond, and update the funds held there.

        A chain that does not respond keeps its last known funds. Without them, the policy would
        see an exposure that does not exist and trade against it on another chain.
        """
        venues, errors = list[Venue](), dict[ChainId, str]()
        self._unknown_orders.clear()

        async def read_one(spec: ChainSpec) -> None:
            try:
                with trio.fail_after(READ_TIMEOUT_S):
                    rows, self._funds[spec.id] = await self._read_chain(spec, base_view)
            except (RemoteFault, trio.TooSlowError) as error:
                errors[spec.id] = str(error) or f"no response within {READ_TIMEOUT_S:.0f} s"
                if spec.id not in self._read_errors:
                    log.warning("hedge_chain_silent", chain=spec.id, error=errors[spec.id])
            else:
                venues.extend(rows)

        async with trio.open_nursery() as readers:
            for spec in self._network.chains:
                if spec.contract("Perps") is not None and spec.id in self._chains:
                    readers.start_soon(read_one, spec)
        self._read_errors = errors
        return venues

    def _pause_reason(self, venues: Sequence[Venue]) -> str:
        """Return why the exposure is unknown or nothing can be traded, or an empty string."""
        if self._unknown_orders:
            return (
                f"an order of unknown size is pending on chain {min(self._unknown_orders)};"
                " hedging continues once it is filled or cancelled"
            )
        for chain in sorted(self._read_errors):
            if chain not in self._funds and self._network.chain(chain).tokens:
                return f"the funds on chain {chain} are unknown; check its endpoints"
            if any(orders for place, orders in self._sent.items() if place[1] == chain):
                return f"the outcome of an order on chain {chain} is unknown; check its endpoints"
        return "" if venues else "no own account has collateral or credit, or no venue can be read"

    async def _read_chain(
        self, spec: ChainSpec, base_view: api.MarketView
    ) -> tuple[list[Venue], list[api.Holding]]:
        """Return the markets where own accounts may trade on a chain, and the tokens held there.

        Raises:
            RemoteFault: the chain does not respond.
        """
        chain, perps = self._chains[spec.id], spec.contract("Perps")
        assert perps is not None, "only chains with a venue are read"
        priced = {price.market: price.decimals for price in base_view.prices}
        head, accounts = await chain.head(), list(self._accounts)
        tokens = [token for token in spec.tokens if priced.get(token.asset) == token.decimals]
        (listed,) = await chain.calls([Call(perps, encode_call("Perps", "markets"))], head.ref)
        markets = [
            symbol for symbol in _decode_or_none("markets", listed) or () if symbol in priced
        ]
        queries = [("fill_fee",), *(("market", market) for market in markets)]
        queries += [("skew", market) for market in markets]
        for name in ("credit", "exposure", "waiting"):
            queries += [(name, account) for account in accounts]
        reads = [Call(perps, encode_call("Perps", *query)) for query in queries]
        reads += [Call(token.address, balance_of(self._wallet)) for token in tokens]
        answers = await chain.calls(reads, head.ref)
        results = {
            query: _decode_or_none(query[0], answer)
            for query, answer in zip(queries, answers, strict=False)
        }
        funds = [
            api.Holding(spec.id, token.asset, Wide(int.from_bytes(answer.output[:32], "big")))
            for token, answer in zip(tokens, answers[len(queries) :], strict=True)
            if answer.ok
        ]
        accounts_in_view = {account.account for account in base_view.accounts}
        late_ms = max(0, base_view.now_ms - head.timestamp * 1000)
        rows = []
        for account in accounts:
            credit = results["credit", account]
            if credit is None:
                continue
            limit = max(credit[0], 0 if self._accounts[account] else self._credit)
            if limit:
                left_s = credit[2] - head.timestamp if credit[0] == limit else 0
                self._credits[account, spec.id] = limit, left_s
            if not (credit[0] or account in accounts_in_view):
                continue
            if results["waiting", account] and not self._has_pending_order(account, spec.id):
                self._unknown_orders.add(spec.id)
            for market in markets:
                terms, skew = results["market", market], results["skew", market]
                if terms is not None and skew is not None:
                    rows.append(
                        self._venue_row(
                            (account, spec.id, market), perps, credit, results["exposure", account],
                            terms, skew, results["fill_fee",] or 0, late_ms,
                        )
                    )  # fmt: skip
        return rows, funds

    def _in_cooldown(self, place: Place) -> bool:
        """Return whether the market is in its cooldown after a rejected order."""
        return trio.current_time() < self._cooldown_until.get(place, 0)

    def _has_pending_order(self, account: bytes, chain: ChainId) -> bool:
        return any(
            not order.block
            for place, orders in self._sent.items()
            if place[:2] == (account, chain)
            for order in orders
        )

    def _venue_row(
        self,
        place: Place,
        venue: bytes,
        credit: Sequence[int],
        exposure: Sequence[int] | None,
        terms: Sequence[Any],
        skew: int,
        fee: int,
        late_ms: int,
    ) -> Venue:
        """Return an account's current trading cost and capacity in a market."""
        im_ppm, fee_ppm, max_funding_ppm, scale = terms[4], terms[6], terms[8], terms[9]
        free = 0
        if exposure is not None and not self._in_cooldown(place):
            free = credit[0] * (PPM - UNUSED_CREDIT_PPM) // PPM - exposure[0] + min(0, exposure[2])
        orders, now = self._sent.get(place, []), trio.current_time()
        waits_ms = [int((now - order.since) * 1000) for order in orders if not order.block]
        return Venue(
            *(place[0], place[1], venue, place[2]),
            room=max(0, free) * PPM // (im_ppm + fee_ppm),
            until_ms=credit[2] * 1000,
            fee_ppm=fee_ppm,
            fee_fixed=fee,
            funding_ppm=max_funding_ppm * max(-scale, min(scale, skew)) // scale,
            latency_ms=max([self._latency_ms[place[1]], late_ms, *waits_ms]),
            waiting=Wide(sum(order.size for order in orders)),
        )

    def _renew_credit(self, nursery: trio.Nursery) -> None:
        """Renew credit that is about to expire."""
        now = trio.current_time()
        for place, (limit, left_s) in self._credits.items():
            if (
                left_s < RENEW_S
                and now - self._credit_requested_at.get(place, -COOLDOWN_S) >= COOLDOWN_S
            ):
                self._credit_requested_at[place] = now
                nursery.start_soon(self._request_credit, *place, limit)

    async def _request_credit(self, account: bytes, chain: ChainId, limit: int) -> None:
        perps, client = self._network.chain(chain).contract("Perps"), self._chains[chain]
        assert perps is not None, "credits are recorded only for chains with a venue"
        data = encode_call("Perps", "request_credit", self._accounts[account], limit)
        try:
            head = await client.head()
            key = keccak(b"credit" + account + chain.to_bytes(8, "big") + bytes(head.ref.hash))
            deadline = head.timestamp + HEDGE_PROFILE.lifetime_s
            call = ContractCall(chain, perps, data)
            await self._executor.submit(
                HEDGE_PROFILE.intent(key, call, deadline, "renew the credit for hedging"),
                wait_for_finality=False,
            )
        except (LocalError, RemoteFault) as fault:
            log.warning("hedge_credit_waits", chain=chain, error=str(fault))

    # the policy's acts

    def _validate(self, view: api.MarketView, step: PlanStep) -> HedgeStep | str:
        """Return the order for a step, or an error text."""
        blobs, size = dict(step.blobs), int(dict(step.numbers).get("size", 0))
        account, market = blobs.get("account", b""), blobs.get("market", b"")
        index, chain = self._accounts.get(account), ChainId(step.chain)
        position_key = (account, chain, step.venue, market)
        row = next(
            (
                venue
                for venue in view.venues
                if (venue.account, venue.chain, venue.venue, venue.market) == position_key
            ),
            None,
        )
        if index is None or row is None:
            return f"{step.kind} on chain {chain} does not name an account and market of `venues`"
        price = next(price for price in view.prices if price.market == market)
        closes = step.kind == "reduce"
        position = next(
            (
                leg.size
                for account_row in view.accounts
                if account_row.account == account
                for leg in api.legs_of(account_row)
                if (leg.chain, leg.venue, leg.market, leg.kind) == (*position_key[1:], api.PERP)
            ),
            0,
        )
        value = abs(size) * price.price // 10 ** (price.decimals + 2)
        if step.kind not in ("open", "reduce") or not size:
            return f"{step.kind} of {size} is not a trade; use open or reduce with a non-zero size"
        if closes and not 0 < size <= abs(position):
            return f"cannot close {size} of a position of {position}"
        if not closes and (value > row.room or position * size < 0):
            return f"opens {value} µUSD: more than the credit allows, or against a position"
        args = (("index", index), ("market", market), ("size", size))
        kind = StepKind.REDUCE if closes else StepKind.OPEN
        change = (-size if position > 0 else size) if closes else size
        order = Step(step.id, chain, kind, step.venue, args)
        return HedgeStep((account, chain, market), index, change, order)

    async def _trade(
        self, view: api.MarketView, act: Act, hedge_step: HedgeStep, order: PendingOrder
    ) -> None:
        """Send an order, and wait until any keeper fills it."""
        place, chain = hedge_step.place, self._chains[hedge_step.place[1]]
        trade = {"at_ms": view.now_ms, "why": act.why, "chain": place[1], "state": "sent"}
        self._trades.append(trade)
        name = b"".join(
            (place[0], place[2], view.view.to_bytes(8, "big"), hedge_step.step.id.encode())
        )
        try:
            head = await chain.head()
            call = step_call(hedge_step.step)
            key = keccak(act.task + place[1].to_bytes(8, "big") + name)
            intent = HEDGE_PROFILE.intent(
                key, call, head.timestamp + HEDGE_PROFILE.lifetime_s, act.why
            )
            outcome = await self._executor.submit(intent, wait_for_finality=False)
        except (LocalError, RemoteFault) as fault:
            trade["state"] = str(fault)
            self._drop(place, order)
            return
        trade["state"] = outcome.status.value
        log.info("hedge", status=outcome.status.value, detail=outcome.detail, why=act.why)
        if not outcome.succeeded:
            self._cooldown_until[place] = trio.current_time() + COOLDOWN_S
            self._drop(place, order)
            return
        result = await wait_for_order(chain, hedge_step.step.venue, place[0], outcome)
        if result.cancelled:
            trade["state"] = f"cancelled: {result.cancelled}"
            log.warning("hedge_cancelled", chain=place[1], error=result.cancelled)
            self._cooldown_until[place] = trio.current_time() + COOLDOWN_S
            self._drop(place, order)
            return
        order.block = result.block
        took_ms = int((trio.current_time() - order.since) * 1000)
        self._latency_ms[place[1]] = (self._latency_ms[place[1]] + took_ms) // 2
        trade["state"] = "filled"

    def _drop(self, place: Place, order: PendingOrder) -> None:
        self._sent[place] = [sending for sending in self._sent[place] if sending is not order]

    def status(self) -> dict[str, Any]:
        """Return each asset's exposure with the policy's reason, the latest trades and warnings."""
        warnings = [
            f"chain {chain} cannot be read and is not traded on: {error}"
            for chain, error in sorted(self._read_errors.items())
        ]
        warnings += [f"hedging is paused: {self._paused}"] if self._paused else []
        view = self._last_view
        if view is None:
            return {"coins": [], "places": [], "trades": [], "warnings": warnings}
        return {
            "warnings": warnings,
            "coins": [
                {
                    "coin": _asset_name(view, decision),
                    "says": warnings[-1] if self._paused else decision.why,
                    "trades": 0 if self._paused else len(_steps_of(decision)),
                }
                for decision in self._decisions
            ],
            "places": [
                {
                    "chain": venue.chain,
                    "market": symbol_text(venue.market),
                    "room_uusd": venue.room,
                    "fee_ppm": venue.fee_ppm,
                    "funding_ppm": venue.funding_ppm,
                    "latency_ms": venue.latency_ms,
                    "waiting": int(venue.waiting),
                }
                for venue in view.venues
            ],
            "trades": list(self._trades),
        }


def _steps_of(decision: api.Decision) -> Sequence[PlanStep]:
    return decision.steps if isinstance(decision, Act) else ()


def _asset_name(view: api.MarketView, decision: api.Decision) -> str:
    """Return the asset that a decision concerns, or the start of its task id if that is unknown."""
    markets = {dict(step.blobs).get("market") for step in _steps_of(decision)}
    for price in view.prices:
        if price.market in markets or task_of(underlying_of(price)) == decision.task:
            return symbol_text(underlying_of(price))
    return f"task 0x{decision.task[:4].hex()}"


def _decode_or_none(name: str, result: Simulation) -> Any:
    """Decode a venue call's result, or return None if it reverted, as on a stale price."""
    if not result.ok or not result.output:
        return None
    return decode_result("Perps", name, result.output)[0]


def build_hedger(
    node: NodeContext, config: Config, setting: EpochSetting, costs: ExecutionCosts
) -> Hedger | None:
    """Return the hedger, or None if no hedging policy is configured.

    Venues of the first contract generation accept no orders, so nothing is traded there.

    Raises:
        LookupError: the policy does not exist.
    """
    if KIND not in config.policies:
        return None
    if node.network.generation != GENERATION_2:
        log.warning(
            "hedging_needs_orders",
            remedy="use a network whose venues accept orders (contract version 2)",
        )
        return None
    settings = config.settings_of(KIND)
    owner = role_address(node.keys.operator, SenderRole.URGENT)
    watched = {node.network.account(owner, at) for at in range(OWN_ACCOUNTS)}
    watched |= {
        bytes.fromhex(str(setting).removeprefix("0x")) for setting in settings.get("accounts", ())
    }

    def build_view(snapshot: Snapshot) -> api.MarketView:
        gas = costs.gas(snapshot)
        return market_view(setting, snapshot, (), gas, {}, 0, bytes(32), watched)

    return Hedger(
        node.network,
        owner,
        account_of(node.keys, SenderRole.SETTLEMENT),
        configured_policy(node, config, KIND, KIND),
        node.executor.limited_to(Mode(config.mode_of(KIND))),
        {chain: watcher.chain for chain, watcher in node.watchers.items()},
        build_view,
        int(settings.get("credit", 0)),
    )
