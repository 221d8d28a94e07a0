"""`keeper network`: deploy your own network on public chains.

    new       write a commented plan file for your chains
    verify    check the plan before paying for it; after `deploy`, check the contracts too
    deploy    deploy the contracts on every chain, and write the descriptor for keepers and traders
    found     check the first ceremony's signed record, and register its key on every chain
    costs     a member's monthly cost and break-even volume

Repeat an interrupted deployment to resume it. A plan's `ledgers` are its Bitcoin-family chains,
which get no contracts.
"""

import json
import os
from collections.abc import Mapping
from dataclasses import astuple, fields, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chain
from keeper.chain.port import Header, Level
from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.keeper_api import fetch
from keeper.cli.common.onchain import ChainReader, read_secret
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_rows
from keeper.cli.network import first_committee
from keeper.cli.network.costs import costs
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.devnet.batch_sender import BatchSender
from keeper.network.deploy import network_plan, plan_capacity, plan_parameters
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contracts import deploy_chain
from keeper.network.deploy.descriptor import (
    finality_depth,
    genesis_time_ms,
    network_id,
    network_of,
    with_plan,
)
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.network.verify.contracts import (
    COMPLETE,
    NO_BOND,
    REGISTERED,
    SEATS,
    UNPROVEN_ROW,
    deployed_rows,
)
from keeper.network.verify.plan import (
    check_pins,
    check_plan,
    plan_rows,
)
from keeper.network.verify.tokens import existing_contracts
from keeper.settings import network as descriptor
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.seats import takeover_cost

app = typer.Typer(no_args_is_help=True, help="Plan, deploy and verify your own network.")
app.command()(costs)

File = Annotated[Path, typer.Argument(help="The network's plan, a TOML file.")]
Key = Annotated[Path, typer.Option("--key", help="File with the deployer's key, 64 hex digits.")]

UNSAFE = (
    "UNSAFE: these contracts have known defects that lose funds, and must not hold real money."
    " Deploy a new network; see docs/how-to/upgrade.md."
)
MINING_TIMEOUT_S = 600.0
"""Timeout for mining one chain's contracts: fifty blocks of the slowest chain."""


@app.command()
def new(
    path: File,
    chain: Annotated[list[str], typer.Option("--chain", help="CHAIN=URL, once for each chain.")],
    hub: Annotated[int, chain_option("Chain that holds the bonds; the first by default.")] = 0,
) -> None:
    """Write a commented plan file for these chains."""
    try:
        chains = [
            (int(name), url)
            for name, _, url in (with_chain_ids(text).partition("=") for text in chain)
        ]
    except ValueError:
        chains = []
    if not chains or not all(url for _, url in chains):
        raise ConfigError("--chain is ID=URL", remedy="for instance --chain 1=https://rpc.example")
    text = network_plan.template(path.stem, hub or chains[0][0], chains)
    try:
        with open(path, "x", opener=partial(os.open, mode=0o600)) as file:
            file.write(text)  # endpoint URLs may contain API keys
    except FileExistsError as error:
        raise ConfigError(
            "the file exists", where=str(path), remedy="choose another name"
        ) from error
    typer.echo(f"{path}: add tokens, feeds and markets, then run keeper network verify {path}")


def _reader(plan: NetworkPlan) -> ChainReader:
    return ChainReader({chain.id: chain.rpc for chain in plan.chains})


@app.command()
def verify(
    path: File,
    strict: Annotated[
        bool,
        typer.Option(
            "--strict",
            help="Exit with status 1 for a warning about the plan, unsafe, unproven or undeployed"
            " contracts, a chain without a committee, or a member with no bond left to slash. An"
            " unbonding member can still be slashed.",
        ),
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Measure the chains and check that the network can work there; status 1 if it cannot.

    After `deploy`, it also recomputes the contracts' addresses and lists their known defects.
    """
    plan = network_plan.read(path)
    pins = check_pins(plan)
    deployed = descriptor.load(_descriptor(path)) if _descriptor(path).exists() else None
    reader = _reader(plan)
    timings, parameters, tokens = check_plan(reader, plan, deployed)
    rows = plan_rows(plan, timings, parameters, tokens, pins)
    rows |= plan_capacity.describe(plan, timings, parameters, deployed)
    rows |= {"deployment": "not deployed yet", "unsafe_contracts": None}
    if _progress_file(path).exists():
        rows["deployment"] = "interrupted: repeat `keeper network deploy` to finish it"
    if deployed is not None:
        rows |= deployed_rows(reader, plan, timings, parameters, deployed)
    warning = plan_parameters.bond_value_warning(plan, timings)
    if as_json:
        print_json(rows | ({"warning": warning} if warning else {}))
    else:
        print_rows(plan.name, [row for row in rows.items() if row[0] != "unsafe_contracts"])
    if warning:
        console(err=as_json).print(f"[bold yellow]WARNING: {warning}[/]", soft_wrap=True)
    if rows["unsafe_contracts"]:
        console(err=as_json).print(f"[bold red]{UNSAFE}[/]", soft_wrap=True)
    unfit = rows["unsafe_contracts"] or rows["deployment"] != COMPLETE or NO_BOND in rows
    unfit = unfit or UNPROVEN_ROW in rows or rows.get("committee") != REGISTERED
    unchecked_pin = any(ledger.spec.start_block and not ledger.rpc for ledger in plan.ledgers)
    if strict and (unfit or warning or unchecked_pin):
        raise typer.Exit(1)


def _descriptor(path: Path) -> Path:
    return path.with_suffix(".json")


def _progress_file(path: Path) -> Path:
    return path.with_suffix(".begun")


def _can_resume(progress_file: Path) -> bool:
    """Return whether there is an interrupted deployment that this release can finish.

    Earlier releases saved nonces. They sent other contracts, and `verify` would reject their id.
    """
    if not progress_file.exists():
        return False
    if any("nonce" in at for at in json.loads(progress_file.read_text())["chains"].values()):
        typer.echo("An earlier release began this deployment, so it starts anew.", err=True)
        return False
    return True


def _digest(plan: NetworkPlan) -> str:
    """Return a hash of everything in a plan that the deployment depends on."""
    chains = tuple(replace(chain, rpc=()) for chain in plan.chains)
    ledgers = tuple(replace(ledger, rpc=()) for ledger in plan.ledgers)
    plan = replace(plan, chains=chains, ledgers=ledgers, folder=Path())
    # Without a `pool_usd`, a deployment that an earlier release began has the same hash.
    rows = tuple(astuple(chain)[: None if chain.pool_usd else -1] for chain in chains)
    values = dict(zip((field.name for field in fields(plan)), astuple(plan), strict=True))
    return keccak(repr(tuple((values | {"chains": rows}).values())).encode()).hex()


@app.command()
def deploy(
    path: File,
    key: Key,
    quorum_can_take_bitcoin: Annotated[
        bool,
        typer.Option(
            "--quorum-can-take-bitcoin",
            help='Accept a Bitcoin chain with any set but "devnet", although a quorum of members'
            " can take all deposited coins.",
        ),
    ] = False,
) -> None:
    """Deploy the contracts on every chain, and write the network's JSON file next to the plan.

    The deployer pays for the deployment and becomes the governor, which sets the circuit breakers'
    limits. It also registers the first committee, and has no other role.
    """
    plan, descriptor_file = network_plan.read(path), _descriptor(path)
    if descriptor_file.exists():
        raise ConfigError(
            "the network is already deployed",
            where=str(descriptor_file),
            remedy="keeper network verify",
        )
    for label, text in check_pins(plan).items():
        typer.echo(f"{label}: {text}", err=True)
    if plan.set != "devnet" and plan.ledgers and not quorum_can_take_bitcoin:
        raise ConfigError(
            "no contract guards a Bitcoin chain: a quorum of members can take all deposited coins"
            " at once, and deposits are not limited to the value of their bonds",
            where=str(path),
            remedy="remove the chain, or accept this risk with --quorum-can-take-bitcoin",
        )
    timings, parameters, _ = check_plan(_reader(plan), plan)
    secret, progress_file = read_secret(key), _progress_file(path)
    deployer = BatchSender.account(secret)
    fingerprint = {"plan": _digest(plan), "key": deployer.hex()}
    if not _can_resume(progress_file):
        start = trio.run(_start_state, plan, deployer) | {"parameters": parameters.encode().hex()}
        progress_file.write_text(json.dumps(start | fingerprint) + "\n")
    started = json.loads(progress_file.read_text())
    if changed := [name for name, value in fingerprint.items() if started[name] != value]:
        raise ConfigError(
            f"the interrupted deployment had another {' and '.join(changed)}",
            where=str(progress_file),
            remedy="restore it, or delete this file to pay for a new deployment",
        )
    # The parameters depend on measurements, and sent contracts contain some of them.
    parameters = Parameters.decode(bytes.fromhex(started["parameters"]))
    typer.echo(
        f"bond value: {plan_parameters.describe_bond_value(plan, timings, parameters)}", err=True
    )
    if warning := plan_parameters.bond_value_warning(plan, timings):
        typer.echo(f"WARNING: {warning}", err=True)
    if warning := plan_parameters.feed_warning(plan, timings):
        typer.echo(f"WARNING: {warning}", err=True)
    for label, text in plan_capacity.describe(plan, timings, parameters).items():
        typer.echo(f"{label}: {text}", err=True)
    typer.echo("If this is interrupted, repeat the command to continue.", err=True)
    spec = trio.run(_deploy, plan, timings, parameters, secret, started)
    descriptor_file.write_text(json.dumps(spec.to_json(), indent=2) + "\n")
    progress_file.unlink()
    typer.echo(f"{descriptor_file}: give it to keepers (keeper init --network) and traders")


async def _deploy(
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
    secret: bytes,
    started: Mapping[str, Any],
) -> NetworkSpec:
    network = bytes.fromhex(started["network"])
    specs = []
    for chain in plan.chains:
        at = started["chains"][str(chain.id)]

        async def work(
            client: EvmChain, chain_plan: ChainPlan = chain, at: Mapping[str, Any] = at
        ) -> ChainSpec:
            existing = await existing_contracts(client, chain_plan)
            existing = replace(existing, prices=tuple(at["prices"]))  # addresses depend on them
            wallet = BatchSender(
                client.endpoints.ranked()[0].rpc, chain_plan.id, secret, MINING_TIMEOUT_S
            )
            return await deploy_chain(
                wallet,
                network,
                parameters,
                hub=chain_plan.id == plan.hub,
                venue=bool(chain_plan.markets),
                markets=chain_plan.new_markets,
                assets=(),
                delays=plan.delays,
                min_bond=plan.min_bond,
                existing=existing,
                start_block=at["block"],
                finality_depth=finality_depth(timings[chain_plan.id]),
                sequencer=chain_plan.sequencer,
                fill_fee=chain_plan.fill_fee,
            )

        typer.echo(f"chain {chain.id}: deploying; this takes several blocks", err=True)
        spec = await with_chain(chain.rpc, chain.id, work)
        specs.append(with_plan(plan, chain, spec))
        typer.echo(f"chain {chain.id}: {len(specs[-1].contracts)} contracts are mined", err=True)
    return network_of(plan, network, started["genesis_time_ms"], specs, parameters.encode())


async def _start_state(plan: NetworkPlan, account: bytes) -> dict[str, Any]:
    """Return the deployment's id, start blocks and prices, to save before anything is sent."""
    chains, starts = {}, {}
    for chain in plan.chains:

        async def read_start(
            client: EvmChain, chain_plan: ChainPlan = chain
        ) -> tuple[Header, tuple[int, ...]]:
            existing = await existing_contracts(client, chain_plan)
            return await client.head(Level.FINAL), existing.prices  # no reorg may change the id

        starts[chain.id], prices = await with_chain(chain.rpc, chain.id, read_start)
        chains[str(chain.id)] = {"block": int(starts[chain.id].ref.number), "prices": prices}
    network = network_id(plan, account, starts).hex()
    return {"network": network, "genesis_time_ms": genesis_time_ms(starts), "chains": chains}


@app.command()
def found(
    path: File,
    key: Key,
    record: Annotated[
        Path | None, typer.Option(help="keys/recovery-1.bin of any member: the ceremony's record.")
    ] = None,
    yes: Annotated[
        bool, typer.Option("--yes", help="With --record: register without asking.")
    ] = False,
    http: Annotated[
        str,
        typer.Option(
            help="Without --record: HOST:PORT of a member. Its key is registered unverified."
        ),
    ] = "127.0.0.1:9640",
) -> None:
    """Start a deployed network: check its first key ceremony and register the key on every chain.

    The ceremony is the members' distributed key generation. The command shows the members first.
    Each chain accepts only one first key. Repeat an interrupted command to finish it.
    """
    host, _, port = http.removeprefix("http://").rstrip("/").rpartition(":")
    if not port.isdecimal():
        raise ConfigError(
            f"{http!r} is not HOST:PORT", where="--http", remedy="for example 127.0.0.1:9640"
        )
    plan = network_plan.read(path)
    if not _descriptor(path).exists():
        remedy = f"keeper network deploy {path} --key {key}"
        raise ConfigError("this plan is not deployed", where=str(_descriptor(path)), remedy=remedy)
    spec = descriptor.load(_descriptor(path))
    if record is not None:
        first = first_committee.from_record(plan, spec, record)
    else:
        generated = fetch(host, int(port)).get("generated")
        if not generated:
            raise LocalError(
                "that keeper has generated no key yet", where=http, remedy="keeper status"
            )
        first = first_committee.from_status(plan, spec, generated)
        typer.echo("The key comes from one keeper. Use --record to verify it.", err=True)
    bonds = [first.bonds[member.address][0] for member in first.committee.members]
    seats = max(Parameters.decode(spec.parameters).rotation.seats, spec.committee_size)
    cost = takeover_cost(bonds, seats, plan.min_bond, spec.rule_set)
    print_rows("First committee", [*first.rows(), (SEATS, f"{cost / 10**18:g} in bonds")])
    if record is not None and not yes:
        typer.confirm("Register this committee? It cannot be undone.", abort=True)
    secret = read_secret(key)
    for chain in plan.chains:
        work = partial(
            first_committee.register, spec=spec, first=first, secret=secret, wait_s=MINING_TIMEOUT_S
        )
        trio.run(with_chain, chain.rpc, chain.id, work)
        typer.echo(f"chain {chain.id}: registered", err=True)
