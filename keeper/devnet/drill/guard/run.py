"""Run one rehearsal: plan on the real chains, fork them, grant the orders there, and crash."""

import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import trio

from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm.client import EvmChain
from keeper.common.chains.facts import GWEI
from keeper.common.errors import ConfigError, FlowkeeperError, first_error
from keeper.common.formatting import chain_name, count
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.devnet.chains import ensure_anvil
from keeper.devnet.drill.guard.bridges import BridgeServices
from keeper.devnet.drill.guard.fork import KeylessFork, open_fork
from keeper.devnet.drill.guard.gateway import ForkGateway
from keeper.devnet.drill.guard.home import (
    CopiedHome,
    copied_settings,
    copy_records,
    lacks_permit,
    left_out,
)
from keeper.devnet.drill.guard.market import ForkMarket
from keeper.devnet.drill.guard.owner import grant_on_forks
from keeper.devnet.drill.guard.play import CrashPlay
from keeper.devnet.drill.guard.report import ForkReport
from keeper.devnet.reaper import run_reaper
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.text import order_title
from keeper.settings.config import Config
from keeper.transactions.sessions.session import Session
from keeper.venues.loans.market import read_outputs
from keeper.venues.tokens import balance_read


class GuardingNode(Protocol):
    """The keeper that runs on the forks."""

    guard: Guard

    async def run(self, *, task_status: Any = ...) -> None:
        """Run until cancelled."""


@dataclass(frozen=True, slots=True)
class ForkRequest:
    """The subject of a rehearsal.

    Args:
        owner: the borrower.
        plan: returns the orders that `keeper guard add` would have signed in a home.
        node: builds the keeper from its settings, its guard's address and its chains.
        always_plans: whether to plan although the owner has orders or the guard has funds.
        venue: the loan whose liquidation price the crash must pass; empty for all.
        fall_ppm: where the crash ends instead, if not 0.
        payer: the address whose funds the planned orders use, if it is not the stored one.
    """

    owner: bytes
    plan: Callable[[GuardContext], Awaitable[OrderPlan]]
    node: Callable[[Config, bytes, Mapping[ChainId, EvmChain]], GuardingNode]
    always_plans: bool = False
    venue: str = ""
    fall_ppm: int = 0
    payer: bytes = b""


async def rehearse_on_forks(
    original: GuardContext, request: ForkRequest, cache: Path, announce: Callable[[str], None]
) -> ForkReport:
    """Return the report of a rehearsal. The original home is only read.

    Raises:
        LocalError: there is no loan, an endpoint fails, or the orders cannot be granted.
    """
    with original.user_errors():
        try:
            async with AsyncExitStack() as stack:
                report = await _rehearse(stack, original, request, cache, announce)
        except* FlowkeeperError as group:  # a fork, a bridge's stand-in or the node has failed
            raise first_error(group) from None
    return report


async def _rehearse(
    stack: AsyncExitStack,
    original: GuardContext,
    request: ForkRequest,
    cache: Path,
    announce: Callable[[str], None],
) -> ForkReport:
    settings, keeper = original.settings, original.address
    bridges_of_home(settings)  # an error in them must name the user's own file
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flowkeeper-fork-")))
    nursery = await stack.enter_async_context(background_tasks())
    real = Session(nursery, settings.endpoints, announce)  # without notes, it cannot send
    silent = await real.check_chain_ids()
    await (services := BridgeServices(settings.bridges)).serve(nursery)
    home = CopiedHome(
        folder, copied_settings(settings, settings.chains, services.urls), real, keeper
    )
    home.where = original.where
    omitted = left_out(settings, services.urls)
    omitted += copy_records(settings, home, request.owner, request.payer)
    plan, chains = await _prepare(home, request, silent)
    omitted += [f"{chain_name(one)}, which does not answer" for one in set(silent) - chains]

    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    reaper, forks = await stack.enter_async_context(run_reaper()), dict[ChainId, KeylessFork]()
    for chain in sorted(chains):
        block = (await real.read(chain, lambda client: client.head())).ref.number
        announce(f"forking {chain_name(chain)} at block {block:,}")
        nursery.start_soon((gateway := ForkGateway(real, chain, block)).watch)
        opening = open_fork(binary, real, gateway, keeper, reaper)
        forks[chain] = await stack.enter_async_context(opening)

    nursery = await stack.enter_async_context(background_tasks())  # it ends before the forks
    forked = Session(nursery, {chain: [fork] for chain, fork in forks.items()}, lambda _: None)
    content = copied_settings(home.settings, forks, services.urls)
    content["chains"] = {str(chain): {"rpc": [fork.anvil.url]} for chain, fork in forks.items()}
    market = ForkMarket(home := CopiedHome(folder, content, forked, keeper), forks, request.owner)
    await services.follow(nursery, home.settings, forks, market.gas_in_token)
    planned = list({one.order: order_title(one) for one in plan.orders}.values()) if plan else []
    if plan:
        announce(f"granting {count(len(planned), 'planned order')}, on the forks only")
        await grant_on_forks(home, plan, forks)
    await market.load()
    chosen = _chosen(home, list(market.start), request)
    announce("starting the keeper")
    node = request.node(home.settings, keeper, {at: fork.client() for at, fork in forks.items()})
    play = CrashPlay(market, node.guard, announce)
    await nursery.start(node.run)
    await play.run(chosen, request.fall_ppm)

    warnings = [f"the rehearsal leaves out {part}" for part in omitted]
    if plan is None:
        warnings.append("only guarded loans and signed orders are used; --planned adds the others")
    if settings.node.mode in ("off", "dry"):
        warnings.append("your keeper sends nothing until you run `keeper mode shadow`")
    elif settings.node.mode == "shadow" and lacks_permit(settings, node.guard.accounts):
        warnings.append("your keeper spends its own funds only after `keeper guard add --yes`")
    return _report(play, market, planned, warnings)


async def _prepare(
    home: CopiedHome, request: ForkRequest, silent: Sequence[ChainId]
) -> tuple[OrderPlan | None, set[ChainId]]:
    """Return the orders to grant, if any, and the chains that a rescue can use."""
    with home.open_database() as store:
        accounts, unwinds, signed = store.guarded_accounts(), store.orders(), store.signed_orders()
    orders = [one.order for some in signed.values() for one in some]
    funded, plan = await _funded_chains(home, accounts, silent), None
    own = (one.key for one in accounts if one.owner == request.owner)
    if request.always_plans or not any(funded or signed.get(key) or key in unwinds for key in own):
        plan = await request.plan(home)
        accounts += [planner.account for planner in plan.planners]
        orders += [one.order for one in plan.orders]
    _chosen(home, accounts, request)  # refuses a wrong name before the forks are made
    loans = {ChainId(home.venue(account.venue)["chain"]) for account in accounts}
    return plan, funded | loans | (
        {one.terms.chain for one in orders} & home.settings.chains.keys()
    )


async def _funded_chains(
    home: CopiedHome, accounts: Sequence[GuardedAccount], silent: Sequence[ChainId]
) -> set[ChainId]:
    """Return the chains on which the guard's account holds a token that it can repay or bridge."""
    tokens = {
        (crossing.origin, bridge.tokens(crossing)[0])
        for bridge in bridges_of_home(home.settings)
        for crossing in bridge.crossings()
    }
    for account in accounts:
        position = await home.position(account)
        tokens |= {(position.chain, debt.token) for debt in position.debts}
    funded = set()
    for chain in {chain for chain, _ in tokens}.difference(silent):
        calls = [balance_read(token, home.address) for place, token in tokens if place == chain]
        if any(map(any, await home.session.read(chain, partial(read_outputs, calls=calls)))):
            funded.add(chain)
    return funded


def _chosen(
    home: CopiedHome, loans: Sequence[GuardedAccount], request: ForkRequest
) -> list[GuardedAccount]:
    name = home.section(venue := request.venue)
    own = (one for one in loans if one.owner == request.owner)
    chosen = [one for one in own if name in ("", one.venue, one.venue.partition("/")[0])]
    if not chosen:
        raise ConfigError(
            f"the address has no loan at {venue or 'Aave v3 or Morpho Blue'}",
            where="--venue" if venue else "ADDRESS",
            remedy="--fork rehearses loans at Aave v3 and Morpho Blue; `keeper guard list` names"
            " the guarded ones",
        )
    return chosen


def _report(
    play: CrashPlay, market: ForkMarket, planned: list[str], warnings: list[str]
) -> ForkReport:
    forks, loans = market.forks.values(), play.loans()
    for fork in forks:
        if fork.gateway.is_pruned:
            warnings.append(
                f"the endpoint of {chain_name(fork.chain)} dropped the forked block's state, so the"
                " fork mixes several blocks; an archive endpoint gives exact amounts"
            )
        if fork.sent and not market.native_value(fork.chain, 10**18):
            warnings.append(
                f"the cost lacks the gas on {chain_name(fork.chain)}, which has no price"
            )
    fees = (f"{one.anvil.base_fee / GWEI:,.4g} gwei on {chain_name(one.chain)}" for one in forks)
    return ForkReport(
        ok=all(loan.survived and not loan.missed_stop for loan in loans)
        and not play.has_unfinished_rescue,
        planned_orders=planned,
        blocks={str(fork.chain): fork.gateway.block for fork in forks},
        crash=f"{market.prices_text()}, with gas at {' and '.join(fees)}",
        events=play.events,
        loans=loans,
        transactions=list(play.transactions.values()),
        gas_uusd=play.gas,
        fees_uusd=play.fees,
        fork_calls=sum(fork.gateway.calls for fork in forks),
        warnings=warnings,
    )
