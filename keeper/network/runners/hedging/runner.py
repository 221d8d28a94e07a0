"""Run the hedging policy, which keeps this keeper's accounts and funds delta-neutral.

    finalized snapshot ─▶ own and configured accounts, prices, breakers ─┐
    reader.py ─▶ credit, fees, funding, latency ─────────────────────────┼▶ policy process ─▶ Act
    own tokens, pending orders ──────────────────────────────────────────┘           validated │
    an order, pending until a cut includes its trade ◀─────────────────────────────────────────┘

The runner validates an act's steps, sends them as orders, and renews the accounts' credit. The
venue (the contract `Perps`) identifies the owner by the sender, so only this keeper's accounts can
trade.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

import msgspec
import structlog
import trio

from keeper.chain.port import Chain
from keeper.common.condition import Remedy
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.hashing import keccak
from keeper.common.json_object import Json
from keeper.common.pending_work import SEND_S, PendingWork, pending_read
from keeper.common.plan import Step, StepKind
from keeper.common.schedule import Schedule
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import encode_call
from keeper.contracts.calls import step_call
from keeper.contracts.port import Call as ContractCall
from keeper.contracts.records.positions import ledger_in
from keeper.network.objects import HedgedAsset, HedgeMarket, HedgeTrade, HedgingStatus
from keeper.network.runners.auction.market_view import ExecutionCosts, market_view
from keeper.network.runners.context import NodeContext
from keeper.network.runners.deleverage import OWN_ACCOUNTS
from keeper.network.runners.hedging.pending import PendingOrder, PendingOrders, PositionKey
from keeper.network.runners.hedging.reader import NO_VENUE, HedgeReader
from keeper.network.runners.loop import Decider, PolicyLoop, configured_policy
from keeper.network.runners.orders import wait_for_order
from keeper.network.runners.skips import HINDERED_S
from keeper.network.runners.stored_orders import StoredOrder, StoredOrders
from keeper.settings.config import Config
from keeper.settings.network import NetworkSpec
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import HEDGE_PROFILE
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.accounts import account_of
from keeper.transactions.signing.key_derivation import role_address
from policies import api
from policies.api import Act, PlanStep
from policies.hedging import is_blocked, task_of, underlying_of
from policies.views import DEFINITIONS

log = structlog.get_logger(__name__)

KIND = "hedging"
POLL_S = DEFINITIONS[api.Kind.HEDGING].min_interval_ms / 1000
"""The poll interval for the venues."""
RENEW_S = 90
"""Credit that expires this soon is renewed at the same amount, so that it outlasts an order."""
CREDIT_RETRY_S = 30.0
"""The shortest time between two requests for the same credit."""
_SHOW = Remedy("See the exposure and the venues:", "keeper network hedge show")
MAX_RECENT_TRADES = 32
"""Recent trades kept for `keeper network hedge explain`."""


@dataclass(frozen=True, slots=True)
class HedgeStep:
    """A validated step of an act."""

    position: PositionKey
    size: int
    """The signed change to the position."""
    step: Step


class Hedger(PolicyLoop):
    """Trades for this keeper's own accounts as its policy decides.

    Args:
        network: the contents of network.json.
        owner: the address that sends the orders and owns the margin accounts.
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
        # Account id → index. An owner's margin accounts are numbered, and the first few are used.
        self._accounts = {network.account(owner, at): at for at in range(OWN_ACCOUNTS)}
        self._network = network
        self._executor, self._chains, self._build_view = executor, chains, build_view
        self._orders = PendingOrders(chains)
        self._reader = HedgeReader(network, chains, self._accounts, wallet, credit, self._orders)
        self._credit_requests = defaultdict[tuple[bytes, ChainId], Schedule](Schedule)
        self._paused = ""
        self._chains_with_unknown_orders: tuple[ChainId, ...] = ()
        """Those of the last complete reading."""
        self._last_view: api.MarketView | None = None
        self._decisions: tuple[api.Decision, ...] = ()
        self._trades: deque[HedgeTrade] = deque(maxlen=MAX_RECENT_TRADES)
        self._renewals = FailedAttempts("renewal of the credit for hedging")
        self._attempts = FailedAttempts("hedge")
        self._stored = StoredOrders(network, owner, executor, HEDGE_PROFILE, chains, self._attempts)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the reads, the requests for credit and the trades that fail or are blocked."""
        for chain, error in self._reader.errors.items():
            yield pending_read("read of the venue for hedging", chain, error)
        for chain in self._chains_with_unknown_orders:
            yield PendingWork("hedge", chain, "paused", 2 * SEND_S, self._paused)
        hub = self._network.hub  # an exposure belongs to no single chain
        is_live = self._executor.mode is Mode.LIVE
        if is_live and self._paused == NO_VENUE and not self._reader.errors:
            cause = "no own account has collateral or credit at a venue; see `credit`"
            yield PendingWork("hedge", hub, "no venue", HINDERED_S, cause, remedy=_SHOW)
        if is_live and not self._paused:
            for skip in filter(is_blocked, self._decisions):
                yield PendingWork("hedge", hub, skip.task, 2 * SEND_S, skip.why, remedy=_SHOW)
        yield from self._renewals.pending()
        yield from self._attempts.pending()

    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        self._orders.begin_round(await self._stored.beyond(snapshot, nursery))
        base_view = self._build_view(snapshot)
        venues = [_with_borrowing(at, snapshot) for at in await self._reader.read(base_view)]
        if self._executor.mode is Mode.LIVE:
            self._renew_credit(nursery)
        # Hedging pauses while its funds or an order are unknown, or it has nowhere to trade.
        paused = self._reader.pause_reason(venues)
        if paused and paused != self._paused:
            log.warning("hedging_paused", error=paused)
        self._paused = paused
        self._chains_with_unknown_orders = tuple(self._reader.chains_with_unknown_orders)
        if paused:
            return
        funds = self._reader.funds
        view = msgspec.structs.replace(
            base_view,
            inventory=tuple(sorted(funds, key=lambda holding: (holding.chain, holding.asset))),
            venues=tuple(
                sorted(venues, key=lambda venue: (venue.account, venue.chain, venue.market))
            ),
        )
        outcome = await self._policy.decide(view)
        self._last_view, self._decisions = view, tuple(outcome.decisions)
        is_wanted = any(isinstance(one, Act) or is_blocked(one) for one in outcome.decisions)
        if not is_wanted and not any(map(self._orders.any_on, self._chains)):
            self._attempts.note_unwanted()
        for act in outcome.decisions:
            for step in _steps_of(act):
                assert isinstance(act, Act)
                validated = self._validate(view, step)
                if isinstance(validated, str):
                    log.warning("hedge_refused", task=act.task.hex(), error=validated)
                    if step.chain in self._chains:
                        cause = f"the step is invalid: {validated}"
                        self._attempts.finish(ChainId(step.chain), cause)
                elif self._can_order(validated.position):
                    order = self._orders.add(validated.position, validated.size)
                    nursery.start_soon(self._trade, view, act, validated.step, order)

    def _can_order(self, position: PositionKey) -> bool:
        """Return whether an order may be sent now. Otherwise a later round decides again."""
        takes_one = self._network.contracts_on(position.chain).quotes_orders
        if takes_one and self._orders.has_unfilled(position.account, position.chain):
            return False
        return not self._orders.in_cooldown(position)  # after a rejected order

    def _renew_credit(self, nursery: trio.Nursery) -> None:
        """Renew credit that is about to expire."""
        for (account, chain), credit in self._reader.credits.items():
            requests = self._credit_requests[account, chain]
            if credit.expires_in_s < RENEW_S and requests.start_if_due(CREDIT_RETRY_S):
                nursery.start_soon(self._request_credit, account, chain, credit.limit)

    async def _request_credit(self, account: bytes, chain: ChainId, limit: int) -> None:
        perps, client = self._network.chain(chain).contract("Perps"), self._chains[chain]
        assert perps is not None, "credits are recorded only for chains with a venue"
        data = encode_call("Perps", "request_credit", self._accounts[account], limit)
        try:
            head = await client.head()
            key = keccak(b"credit" + account + chain.to_bytes(8, "big") + bytes(head.ref.hash))
            deadline = head.timestamp + HEDGE_PROFILE.lifetime_s
            call = ContractCall(chain, perps, data)
            outcome = await self._executor.submit(
                HEDGE_PROFILE.request(key, call, deadline, "renew the credit for hedging"),
                wait_for_finality=False,
            )
        except (LocalError, RemoteFault) as fault:
            log.warning("hedge_credit_waits", chain=chain, error=str(fault))
            self._renewals.finish(chain, str(fault))
        else:
            self._renewals.finish(chain, outcome.failure)

    def _validate(self, view: api.MarketView, step: PlanStep) -> HedgeStep | str:
        """Return the order for a step, or an error text."""
        # `blobs` and `numbers` are the step's named byte and integer arguments.
        blobs, size = dict(step.blobs), int(dict(step.numbers).get("size", 0))
        account, market = blobs.get("account", b""), blobs.get("market", b"")
        index, chain = self._accounts.get(account), ChainId(step.chain)
        row_key = (account, chain, step.venue, market)
        row = next(
            (
                venue
                for venue in view.venues
                if (venue.account, venue.chain, venue.venue, venue.market) == row_key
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
                if (leg.chain, leg.venue, leg.market, leg.kind) == (*row_key[1:], api.PERP)
            ),
            0,
        )
        value = abs(size) * price.price // 10 ** (price.decimals + 2)  # from 10**-8 USD to µUSD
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
        return HedgeStep(PositionKey(account, chain, market), change, order)

    async def _trade(self, view: api.MarketView, act: Act, step: Step, order: PendingOrder) -> None:
        """Send an order, and wait until any keeper fills it."""
        account, chain_id, market = order.position
        chain = self._chains[chain_id]
        trade = HedgeTrade(at_ms=view.now_ms, why=act.why, chain=chain_id, state="sent")
        self._trades.append(trade)
        name = account + market + view.view.to_bytes(8, "big") + step.id.encode()
        try:
            head = await chain.head()
            call = step_call(step)
            key = keccak(act.task + chain_id.to_bytes(8, "big") + name)
            request = HEDGE_PROFILE.request(
                key, call, head.timestamp + HEDGE_PROFILE.lifetime_s, act.why
            )
            outcome = await self._executor.submit(request, wait_for_finality=False)
        except (LocalError, RemoteFault) as fault:
            trade.state = str(fault)
            self._attempts.finish(chain_id, str(fault))
            self._orders.drop(order)
            return
        trade.state = outcome.status.value
        log.info("hedge", status=outcome.status.value, detail=outcome.detail, why=act.why)
        if not outcome.succeeded:
            if self._executor.mode is Mode.LIVE:
                self._attempts.finish(chain_id, outcome.failure)
                self._stored.add(key, StoredOrder(*order.position))  # it may still succeed
            self._orders.mark_rejected(order)
            return
        result = await wait_for_order(
            self._executor, HEDGE_PROFILE, chain, step.venue, account, outcome, self._attempts
        )
        if result.cancelled:
            trade.state = f"cancelled: {result.cancelled}"
            log.warning("hedge_cancelled", chain=chain_id, error=result.cancelled)
            self._attempts.finish(chain_id, f"the venue has cancelled it: {result.cancelled}")
            self._orders.mark_rejected(order)
            return
        traded = result.traded or order.size
        self._stored.add(key, StoredOrder(*order.position, traded, result.number))
        self._orders.mark_filled(order)
        self._attempts.finish(chain_id)
        trade.state = "filled"

    def status(self) -> Json[HedgingStatus]:
        """Return each asset's exposure with the policy's reason, the latest trades and warnings."""
        warnings = [
            f"chain {chain} cannot be read and is not traded on: {error}"
            for chain, error in sorted(self._reader.errors.items())
        ]
        warnings += [f"hedging is paused: {self._paused}"] if self._paused else []
        view = self._last_view
        if view is None:
            return HedgingStatus(warnings, assets=[], markets=[], trades=[]).json()
        return HedgingStatus(
            warnings=warnings,
            assets=[
                HedgedAsset(
                    asset=_asset_name(view, decision),
                    explanation=warnings[-1] if self._paused else decision.why,
                    trades=0 if self._paused else len(_steps_of(decision)),
                ).json()
                for decision in self._decisions
            ],
            markets=[
                HedgeMarket(
                    chain=venue.chain,
                    market=symbol_text(venue.market),
                    room_uusd=venue.room,
                    fee_ppm=venue.fee_ppm,
                    funding_ppm=venue.funding_ppm,
                    latency_ms=venue.latency_ms,
                    waiting=int(venue.waiting),
                ).json()
                for venue in view.venues
            ],
            trades=[trade.json() for trade in self._trades],
        ).json()


def _with_borrowing(venue: api.Venue, snapshot: Snapshot) -> api.Venue:
    """Add the daily borrowing rate, which is in the agreed state and in no contract."""
    indices = ledger_in(snapshot.state.rules).borrowing
    index = indices.get(ChainId(venue.chain))
    yearly_ppm = max(index.rate_ppm, index.target_ppm) if index else 0
    return msgspec.structs.replace(venue, borrowing_ppm=yearly_ppm // 365)


def _steps_of(decision: api.Decision) -> Sequence[PlanStep]:
    return decision.steps if isinstance(decision, Act) else ()


def _asset_name(view: api.MarketView, decision: api.Decision) -> str:
    """Return the asset that a decision concerns, or the start of its task id if that is unknown."""
    markets = {dict(step.blobs).get("market") for step in _steps_of(decision)}
    for price in view.prices:
        if price.market in markets or task_of(underlying_of(price)) == decision.task:
            return symbol_text(underlying_of(price))
    return f"task 0x{decision.task[:4].hex()}"


def build_hedger(
    node: NodeContext, config: Config, setting: EpochSetting, costs: ExecutionCosts
) -> Hedger | None:
    """Return the hedger, or None if no hedging policy is configured.

    A network whose contracts take no orders gets None.

    Raises:
        LookupError: the policy does not exist.
    """
    if KIND not in config.policies:
        return None
    if not node.network.contracts.takes_orders:
        log.warning(
            "hedging_needs_orders",
            remedy="use a network whose venues accept orders (contract version 2)",
        )
        return None
    settings = config.settings_of(KIND)
    # Each sender role has its own account: `URGENT` trades, and `SETTLEMENT` holds the tokens.
    owner = role_address(node.keys.operator, SenderRole.URGENT)
    watched = {node.network.account(owner, at) for at in range(OWN_ACCOUNTS)}
    watched |= {
        bytes.fromhex(str(account).removeprefix("0x")) for account in settings.get("accounts", ())
    }

    def build_view(snapshot: Snapshot) -> api.MarketView:
        return market_view(setting, snapshot, costs.gas(snapshot), {}, watched=watched)

    return Hedger(
        node.network,
        owner,
        account_of(node.keys, SenderRole.SETTLEMENT),
        configured_policy(node, config, KIND, label=KIND),
        node.executor.limited_to(Mode(config.mode_of(KIND))),
        {chain: watcher.chain for chain, watcher in node.watchers.items()},
        build_view,
        int(settings.get("credit", 0)),
    )
