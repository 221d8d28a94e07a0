"""Run the deleverage policy, which reduces this keeper's own positions before liquidation.

    finalized snapshot ─▶ own accounts ─▶ policy process ─▶ closing orders ─▶ executor
                                      └ busy until a cut includes the result ◀──────── receipts

The venue identifies the owner by the sender, so no other account can be reduced. Each step is
validated here: it must reduce an existing position of an own account by at most its size.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace

import structlog
import trio

from keeper.chain.port import Chain
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.pending_work import SEND_S, PendingWork
from keeper.common.plan import Step, StepKind
from keeper.common.units import ChainId
from keeper.contracts.calls import step_call
from keeper.flows.fill_fee import fill_fee
from keeper.network.runners.auction.market_view import ExecutionCosts, market_view
from keeper.network.runners.context import NodeContext
from keeper.network.runners.loop import Decider, PolicyLoop, configured_policy
from keeper.network.runners.orders import wait_for_order
from keeper.network.runners.skips import RepeatedSkips
from keeper.network.runners.stored_orders import StoredOrders
from keeper.settings.config import Config
from keeper.settings.network import NetworkSpec
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import DELEVERAGE_PROFILE
from keeper.transactions.request import Mode, SenderRole, Status, TaskOutcome
from keeper.transactions.signing.key_derivation import role_address
from policies import api
from policies.api import Act

log = structlog.get_logger(__name__)

KIND = "deleverage"
OWN_ACCOUNTS = 8
"""The owner's accounts that are managed: indices 0 to 7."""
NEVER = 2**63
MAX_TASKS = 256
"""Tasks whose attempts and reports are remembered. One per account is usual, but a policy may
create any number.
"""

ViewBuilder = Callable[[Snapshot], api.MarketView]


@dataclass(frozen=True, slots=True)
class DeleverageStep:
    """One validated step: the position, and the size to close."""

    index: int
    leg: Leg
    size: int

    def step(self) -> Step:
        """Return the step as the venue's adapter takes it."""
        names = (("index", self.index), ("market", self.leg.market), ("size", self.size))
        return Step("reduce", self.leg.chain, StepKind.REDUCE, self.leg.venue, names)


class DeleverageRunner(PolicyLoop):
    """Reduces this keeper's own positions as its policy decides.

    Args:
        network: the contents of network.json.
        owner: the address that sends the orders and owns the accounts.
        policy: chooses the reductions.
        executor: sends the transactions.
        chains: queried for their heads.
        build_view: builds a market view from a snapshot.
    """

    def __init__(
        self,
        network: NetworkSpec,
        owner: bytes,
        policy: Decider,
        executor: Executor,
        chains: Mapping[ChainId, Chain],
        build_view: ViewBuilder,
    ) -> None:
        super().__init__(policy)
        self._accounts = {network.account(owner, at): at for at in range(OWN_ACCOUNTS)}
        self._venues = {spec.id: spec.contract("Perps") for spec in network.chains}
        self._executor, self._chains, self._build_view = executor, chains, build_view
        self._busy: dict[bytes, tuple[ChainId, int]] = {}
        """By task, the (chain, block) that a cut must reach first. Block 0: it is still running."""
        self._tries: dict[bytes, int] = {}
        """By task and position state, the attempts that the executor has stored and that failed."""
        self._unknown_on: set[ChainId] = set()
        self.reduced = 0
        self.reductions = FailedAttempts("reduction of an own position")
        self._skips, self._hub = RepeatedSkips("reduction of an own position"), network.hub
        self._stored = StoredOrders(
            network, owner, executor, DELEVERAGE_PROFILE, chains, self.reductions
        )

    def pending(self) -> Iterator[PendingWork]:
        """Yield the reductions that fail or are skipped, and earlier ones that hold up others."""
        yield from self.reductions.pending()
        yield from self._skips.pending()
        for chain in sorted(self._unknown_on):
            cause = "its outcome is unknown, so its account is not reduced further"
            yield PendingWork("earlier reduction", chain, None, 2 * SEND_S, cause)

    def on_final(self, snapshot: Snapshot) -> None:
        """Receive a final view. The built-in policy needs it only while it has an account."""
        in_use = any(account in snapshot.margins for account in self._accounts)
        if in_use or self._policy.follows_every_view:
            super().on_final(snapshot)

    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        for task, (chain, block) in list(self._busy.items()):
            cut = snapshot.cut.get(chain)
            if block > 0 and cut is not None and cut.number >= block:
                del self._busy[task]
        earlier = await self._stored.beyond(snapshot, nursery)
        self._unknown_on = {order.chain for order in earlier if order.traded is None}
        outcome = await self._policy.decide(self._build_view(snapshot))
        if self._executor.mode is Mode.LIVE:  # an account belongs to no single chain
            self._skips.record(
                outcome.decisions, {one.task: self._hub for one in outcome.decisions}
            )
        for act in outcome.decisions:
            if not isinstance(act, Act) or act.task in self._busy:
                continue
            accounts = {dict(step.blobs).get("account") for step in act.steps}
            if not any(order.account in accounts for order in earlier):
                self._busy[act.task] = (ChainId(0), 0)
                nursery.start_soon(self._act, act, snapshot)
        if not (outcome.decisions or self._busy):
            self.reductions.note_unwanted()

    async def _act(self, act: Act, snapshot: Snapshot) -> None:
        """Run an act's steps. Its task stays busy until a cut includes their result."""
        last: tuple[ChainId, int] | None = None
        for step in act.steps:
            reduction = self._validate(step, snapshot)
            if isinstance(reduction, str):
                log.warning("own_act_refused", task=act.task.hex(), error=reduction)
                if step.chain in self._chains:
                    self.reductions.finish(ChainId(step.chain), f"the step is invalid: {reduction}")
                break
            outcome = await self._reduce(act, reduction)
            if self._executor.mode is not Mode.LIVE:
                last = reduction.leg.chain, NEVER  # reported once; nothing is sent
                break
            if outcome is None or not outcome.succeeded:
                break
            self.reduced += 1
            self.reductions.finish(reduction.leg.chain)
            last = reduction.leg.chain, outcome.block
        if last is None:
            del self._busy[act.task]
        else:
            self._busy[act.task] = last
        reported = [task for task, (_, block) in self._busy.items() if block == NEVER]
        for task in reported[:-MAX_TASKS]:
            del self._busy[task]
        for subject in list(self._tries)[:-MAX_TASKS]:
            del self._tries[subject]

    def _validate(self, step: api.PlanStep, snapshot: Snapshot) -> DeleverageStep | str:
        """Return the validated step, or an error text."""
        # `blobs` and `numbers` are the step's named byte and integer arguments.
        blobs, numbers = dict(step.blobs), dict(step.numbers)
        account, market = blobs.get("account", b""), blobs.get("market", b"")
        index = self._accounts.get(account)
        if index is None:
            return f"account 0x{account.hex()} does not belong to this keeper"
        if step.kind != "reduce" or step.venue != self._venues.get(ChainId(step.chain)):
            return f"{step.kind} at 0x{step.venue.hex()} on chain {step.chain} is not a reduction"
        key = (step.chain, step.venue, market, LegKind.PERP)
        for leg in snapshot.legs.get(account, ()):
            if (leg.chain, leg.venue, leg.market, leg.kind) == key and leg.size:
                size = int(numbers.get("size", 0))
                if not 0 < size <= abs(leg.size):
                    return f"cannot close {size} of a position of {leg.size}"
                return DeleverageStep(index, leg, size)
        return f"the account has no position in this market on chain {step.chain}"

    async def _reduce(self, act: Act, reduction: DeleverageStep) -> TaskOutcome | None:
        """Send one reduction, at most once per position state, even across a restart.

        The idempotency key includes the entry cost (`leg.quote`), so a position that regrows to
        the same size gets a new key. `leg.funding` is the funding index at its last settlement.
        Only a stored attempt uses up its number, so a restart joins each attempt from 0 on.
        """
        leg = reduction.leg
        state = f"{leg.chain}|{leg.size}|{leg.quote}|{leg.funding}".encode()
        subject = act.task + leg.venue + leg.market + state
        tries = self._tries.get(subject, 0)
        key = keccak(subject + f"|{tries}".encode())
        chain, fills_immediately = self._chains[leg.chain], True
        try:
            # A venue without a fill fee trades at once. Others queue an order that a keeper fills.
            fills_immediately = await fill_fee(chain, leg.venue) is None
            call = step_call(reduction.step(), immediate=fills_immediately)
            head = await chain.head()
            request = DELEVERAGE_PROFILE.request(
                key, call, head.timestamp + DELEVERAGE_PROFILE.lifetime_s, act.why
            )
            outcome = await self._executor.submit(request, wait_for_finality=False)
        except LocalError:  # an earlier run submitted another amount; wait for that
            outcome = await self._executor.wait(key, wait_for_finality=False)
        except RemoteFault as fault:
            log.warning("own_act_waits", error=str(fault))
            self.reductions.finish(leg.chain, str(fault))
            return None
        log.info("own_act", status=outcome.status.value, detail=outcome.detail, why=act.why)
        if not outcome.succeeded and self._executor.mode is Mode.LIVE:
            self.reductions.finish(leg.chain, outcome.failure)
            if outcome.status is not Status.REFUSED:
                self._tries[subject] = tries + 1
        if fills_immediately or not outcome.succeeded:
            return outcome
        account = next(key for key, index in self._accounts.items() if index == reduction.index)
        result = await wait_for_order(
            self._executor, DELEVERAGE_PROFILE, chain, leg.venue, account, outcome, self.reductions
        )
        if result.cancelled:  # counts as a failed attempt, so that the next one gets a new key
            self._tries[subject] = tries + 1
            log.warning("own_act_cancelled", chain=leg.chain, error=result.cancelled)
            self.reductions.finish(leg.chain, f"the venue has cancelled it: {result.cancelled}")
            return None
        return replace(outcome, block=result.block)


def deleverage_runner(
    node: NodeContext, config: Config, setting: EpochSetting, costs: ExecutionCosts
) -> DeleverageRunner | None:
    """Return the deleverage runner, or None if no such policy is configured.

    Raises:
        LookupError: the policy does not exist.
    """
    if KIND not in config.policies:
        return None
    # Each sender role has its own account. `URGENT` is the operator's own.
    owner = role_address(node.keys.operator, SenderRole.URGENT)
    account_id = node.network.account(owner)
    watched = {node.network.account(owner, at) for at in range(OWN_ACCOUNTS)}

    def build_view(snapshot: Snapshot) -> api.MarketView:
        gas = costs.gas(snapshot)
        return market_view(
            setting, snapshot, gas, costs.bonuses, margin_account=account_id, watched=watched
        )

    policy = configured_policy(node, config, KIND, label="own")
    chains = {chain: watcher.chain for chain, watcher in node.watchers.items()}
    executor = node.executor.limited_to(Mode(config.mode_of(KIND)))
    return DeleverageRunner(node.network, owner, policy, executor, chains, build_view)
