"""Deploy a plan's contracts on all its chains, so that an interrupted deployment can resume.

Beside the plan file `NAME.toml`, `NAME.begun` holds the progress and what the addresses depend on,
and `NAME.under-way.json` the transactions that were not seen mined. `NAME.json` replaces both.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Level
from keeper.common.errors import ConfigError, LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.files import read_text, replace_file
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.contracts.releases import CURRENT_VERSION
from keeper.network.deploy import plan_capacity, plan_faults
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.contracts import Deployer, deploy_chain, missing_calls
from keeper.network.deploy.creation import ORDER_DELAY_S, Arguments
from keeper.network.deploy.deployer import SessionDeployer
from keeper.network.deploy.deployment_cost import DryRun, check_funds, estimate
from keeper.network.deploy.descriptor import (
    finality_depth,
    genesis_time_ms,
    network_id,
    network_of,
    with_plan,
)
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.network.verify.tokens import existing_contracts, market_prices
from keeper.settings.keys import address_of
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.transactions.sessions.session import Session

_NOTES = ".under-way.json"
_SETTLE_BLOCKS = 6
"""The deployment is checked again after the time of so many blocks, which outlasts usual reorgs.
After a deeper one, `repair` completes it."""


def descriptor_file(path: Path) -> Path:
    """Return the file that the deployment of a plan file writes last."""
    return path.with_suffix(".json")


def progress_file(path: Path) -> Path:
    """Return the file that exists while the deployment of a plan file is unfinished."""
    return path.with_suffix(".begun")


def notes_of(path: Path) -> PendingTransactions:
    """Return the deployer's transactions for a plan file that were not seen mined."""
    return PendingTransactions(path.with_suffix(_NOTES))


def forget_notes(path: Path) -> None:
    """Delete the file of those transactions, after all of them are mined."""
    path.with_suffix(_NOTES).unlink(missing_ok=True)


def _can_resume(progress: Path, report: Callable[[str], None]) -> bool:
    """Return whether there is an interrupted deployment of this release's contracts."""
    if not progress.exists():
        return False
    if json.loads(progress.read_text()).get("version") != CURRENT_VERSION:
        report("An earlier release began this deployment with other contracts, so it starts anew.")
        return False
    return True


def record_file(path: Path) -> Path:
    """Return where `keeper network found` keeps the first ceremony's record for a plan."""
    return path.with_suffix(".record")


def plan_digest(plan: NetworkPlan) -> str:
    """Return a hash of everything in a plan that a deployment depends on."""
    chains = tuple(replace(one, rpc=(), order_delay_s=None) for one in plan.chains)
    ledgers = tuple(replace(ledger, rpc=()) for ledger in plan.ledgers)
    plan = replace(plan, chains=chains, ledgers=ledgers, folder=Path(), api=())
    return keccak(repr(astuple(plan)).encode()).hex()


async def deploy(
    session: Session,
    path: Path,
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
    secret: bytes,
) -> None:
    """Deploy a checked plan or finish its deployment, and write its descriptor.

    Raises:
        ConfigError: the interrupted deployment had another plan or key.
        LocalError: the deployer cannot pay for every chain.
    """
    progress, report = progress_file(path), session.report
    deployer = address_of(secret)
    if is_new := not _can_resume(progress, report):
        start = await _start_state(session, plan, deployer) | {
            "parameters": parameters.encode().hex(),
            "plan": plan_digest(plan),
            "key": deployer.hex(),
        }
        replace_file(progress, json.dumps(start).encode() + b"\n")
    started = json.loads(progress.read_text())
    fingerprint = {"plan": plan_digest(plan), "key": deployer.hex()}
    if changed := [name for name, value in fingerprint.items() if started[name] != value]:
        raise ConfigError(
            f"the interrupted deployment had another {' and '.join(changed)}",
            where=str(progress),
            remedy="restore it, or delete this file to pay for a new deployment",
        )
    # The parameters depend on measurements, and sent contracts contain some of them.
    parameters = Parameters.decode(bytes.fromhex(started["parameters"]))
    report(f"bond value: {plan_faults.describe_bond_value(plan, timings, parameters)}")
    for label, text in plan_capacity.describe(plan, timings, parameters).items():
        report(f"{label}: {text}")
    begun = _Deployment(session, plan, timings, parameters, secret, started, progress)
    try:
        await begun.check_costs()
    except LocalError:
        if is_new:  # nothing is sent, so the plan and the key may still change
            progress.unlink()
        raise
    report("If this is interrupted, repeat the command to continue.")
    spec = await begun.deploy_chains()
    report("checking that the chains keep the contracts")
    await trio.sleep(_SETTLE_BLOCKS * max(timing.block_ms for timing in timings.values()) / 1000)
    for chain in plan.chains:
        await _complete(SessionDeployer(session, chain.id, secret), spec)
    replace_file(descriptor_file(path), json.dumps(spec.to_json(), indent=2).encode() + b"\n")
    copy_api(path, plan)
    progress.unlink()
    forget_notes(path)


def copy_api(path: Path, plan: NetworkPlan) -> bool:
    """Write a plan's `api`, if it has one, into its descriptor. Return whether that changed it."""
    file = descriptor_file(path)
    written = json.loads(read_text(file))
    if not plan.api or written.get("api") == list(plan.api):
        return False
    replace_file(file, json.dumps(written | {"api": list(plan.api)}, indent=2).encode() + b"\n")
    return True


async def repair(session: Session, path: Path, spec: NetworkSpec, secret: bytes) -> bool:
    """Send what a reorg has undone of a finished deployment, and return whether there was any.

    A chain that has a committee is left alone, because its limits may have been changed on purpose.
    """
    has_sent, started_s = False, CLOCK.unix_s()

    async def fresh_block(chain: EvmChain) -> int:
        if (head := await chain.head()).timestamp < started_s:
            detail = "their newest block is older than this command, so it may lack the deployment"
            raise RemoteFault("endpoints", Reason.MISSING_BLOCK, detail)
        return head.ref.number

    for chain in spec.chains:
        if chain.ledger or not chain.arguments or Arguments.of(chain).founder != address_of(secret):
            continue
        deployer = SessionDeployer(session, chain.id, secret)
        rpc, committee = deployer.rpc, chain.contract("Committee") or b""
        exists = await rpc.call("eth_getCode", [f"0x{committee.hex()}", "latest"]) != "0x"
        if exists and await view(rpc, "Committee", committee, "current"):
            continue
        if await missing_calls(deployer, spec):
            await deployer.wait_for_block(await session.read(chain.id, fresh_block))
            has_sent |= await _complete(deployer, spec)
    if has_sent:
        forget_notes(path)
    return has_sent


async def _complete(deployer: SessionDeployer, spec: NetworkSpec) -> bool:
    await deployer.settle()
    return bool(await deployer.send(*await missing_calls(deployer, spec)))


@dataclass(frozen=True, slots=True)
class _Deployment:
    """A deployment that has begun. `started` is the content of its progress file."""

    session: Session
    plan: NetworkPlan
    timings: Mapping[ChainId, BlockTiming]
    parameters: Parameters
    secret: bytes
    started: Mapping[str, Any]
    progress: Path

    async def check_costs(self) -> None:
        """Report the cost of each chain's missing calls, and refuse if one cannot be paid."""
        costs = []
        for chain in self.plan.chains:
            await self._deploy_on(chain, run := DryRun(await self._deployer(chain)))
            if run.calls:
                costs.append(await estimate(self.session, run))
                self.session.report(costs[-1].describe())
        check_funds(costs, address_of(self.secret))

    async def deploy_chains(self) -> NetworkSpec:
        """Send each chain's missing calls, and return the descriptor."""
        specs, report = [], self.session.report
        for chain in self.plan.chains:
            report(f"chain {chain.id}: deploying; this takes several blocks")
            spec = await self._deploy_on(chain, await self._deployer(chain))
            specs.append(with_plan(self.plan, chain, spec))
            report(f"chain {chain.id}: {len(specs[-1].contracts)} contracts are mined")
        network, genesis_ms = (
            bytes.fromhex(self.started["network"]),
            self.started["genesis_time_ms"],
        )
        return network_of(self.plan, network, genesis_ms, specs, self.parameters.encode())

    async def _deployer(self, chain: ChainPlan) -> SessionDeployer:
        """Return a chain's deployer, once its endpoints show what earlier runs have mined."""
        at = self.started["chains"][str(chain.id)]

        def record(block: int) -> None:
            at["mined"] = block
            replace_file(self.progress, json.dumps(self.started).encode() + b"\n")

        deployer = SessionDeployer(self.session, chain.id, self.secret, record)
        if "mined" in at:
            await deployer.wait_for_block(at["mined"])
        return deployer

    async def _deploy_on(self, chain: ChainPlan, wallet: Deployer) -> ChainSpec:
        at = self.started["chains"][str(chain.id)]
        existing = await self.session.read(chain.id, partial(existing_contracts, plan=chain))
        return await deploy_chain(
            wallet,
            bytes.fromhex(self.started["network"]),
            self.parameters,
            hub=chain.id == self.plan.hub,
            venue=bool(chain.markets),
            markets=chain.new_markets(at["market_prices"]),
            assets=(),
            delays=self.plan.delays,
            min_bond=self.plan.min_bond,
            existing=replace(existing, prices=tuple(at["prices"])),  # addresses depend on them
            start_block=at["block"],
            finality_depth=finality_depth(self.timings[chain.id]),
            sequencer=chain.sequencer,
            fill_fee=chain.fill_fee,
            order_delay_s=ORDER_DELAY_S,
        )


async def _start_state(session: Session, plan: NetworkPlan, account: bytes) -> dict[str, Any]:
    """Return the deployment's id, start blocks and prices, to save before anything is sent."""
    chains, starts = {}, {}
    for chain in plan.chains:
        existing = await session.read(chain.id, partial(existing_contracts, plan=chain))
        # No reorg may change the id.
        start = starts[chain.id] = await session.read(chain.id, lambda on: on.head(Level.FINAL))
        chains[str(chain.id)] = {
            "block": int(start.ref.number),
            "prices": existing.prices,
            "market_prices": await session.read(chain.id, partial(market_prices, plan=chain)),
        }
    network = network_id(plan, account, starts).hex()
    return {
        "network": network,
        "version": CURRENT_VERSION,
        "genesis_time_ms": genesis_time_ms(starts),
        "chains": chains,
    }
