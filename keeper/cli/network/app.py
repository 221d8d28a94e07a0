"""`keeper network`: deploy your own network on public chains.

Repeat an interrupted deployment to resume it. A plan's `ledgers` are its Bitcoin-family chains,
which get no contracts.
"""

import os
from functools import partial
from pathlib import Path
from typing import Annotated

import trio
import typer

from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import new_session, read_secret
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.cli.network.costs import costs
from keeper.common.errors import ConfigError
from keeper.network.deploy import (
    deployment,
    first_committee,
    network_plan,
    plan_capacity,
    plan_template,
)
from keeper.network.deploy.known_feeds import KNOWN_FEEDS
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.network.deploy.provenance import refuse_older_contracts
from keeper.network.verify.deployed import (
    deployed_risks,
    deployed_rows,
    is_founded,
    members_text,
)
from keeper.network.verify.founder import unadmitted_members
from keeper.network.verify.keepers_api import api_rows
from keeper.network.verify.plan import (
    check_pins,
    check_plan,
    plan_rows,
)
from keeper.network.verify.risks import founding_risks, plan_risks
from keeper.network.verify.terms import terms_rows
from keeper.settings import network as descriptor
from keeper.transactions.sessions.session import Session

app = typer.Typer(no_args_is_help=True, help="Plan, deploy and verify your own network.")
app.command()(costs)

File = Annotated[Path, typer.Argument(help="The network's plan, a TOML file.")]
Key = Annotated[Path, typer.Option("--key", help="File with the deployer's key, 64 hex digits.")]


@app.command()
def new(
    path: File,
    chain: Annotated[list[str], typer.Option("--chain", help="CHAIN=URL, once for each chain.")],
    hub: Annotated[int, chain_option("Chain that holds the bonds; the first by default.")] = 0,
    members: Annotated[
        str | None,
        typer.Option(help="The operator addresses that may have seats, with commas."),
    ] = None,
    empty: Annotated[
        bool, typer.Option("--empty", help="Leave out the known tokens and feeds.")
    ] = False,
) -> None:
    """Write a commented plan file for these chains.

    It has USDC and ether's feeds for Ethereum, Base, Arbitrum and their Sepolia testnets.
    """
    try:
        chains = [
            (int(name), url)
            for name, _, url in (with_chain_ids(text).partition("=") for text in chain)
        ]
    except ValueError:
        chains = []
    if not chains or not all(url for _, url in chains):
        raise ConfigError("--chain is ID=URL", remedy="for instance --chain 1=https://rpc.example")
    try:
        listed = (
            () if members is None else network_plan.read_members(members.replace(",", " ").split())
        )
    except ValueError as error:
        raise ConfigError(str(error), where="--members") from error
    text = plan_template.template(path.stem, hub or chains[0][0], chains, listed, empty=empty)
    try:
        with open(path, "x", opener=partial(os.open, mode=0o600)) as file:
            file.write(text)  # endpoint URLs may contain API keys
    except FileExistsError as error:
        raise ConfigError(
            "the file exists", where=str(path), remedy="choose another name"
        ) from error
    verb = "add" if empty or dict(chains).keys() - KNOWN_FEEDS.keys() else "review its"
    typer.echo(f"{path}: {verb} tokens, feeds and markets, then run keeper network verify {path}")


def _session(path: Path, plan: NetworkPlan) -> Session:
    return new_session({chain.id: chain.rpc for chain in plan.chains}, deployment.notes_of(path))


@app.command()
@asynchronous
async def verify(
    path: File,
    strict: Annotated[
        bool,
        typer.Option(
            "--strict",
            help="Also exit with status 1 unless the network is deployed and has its committee.",
        ),
    ] = False,
    record: Annotated[
        Path | None,
        typer.Option(help="The first ceremony's record; by default NAME.record beside the plan."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Measure the chains and check the plan; status 1 if it cannot work, or can lose funds.

    After `deploy`, it also recomputes the contracts' addresses. It refuses those before version 6.
    """
    plan = network_plan.read(path)
    pins = await check_pins(plan)
    written = deployment.descriptor_file(path)
    deployed = descriptor.load(written) if written.exists() else None
    if deployed is not None:
        refuse_older_contracts(deployed)
    session = _session(path, plan)
    timings, parameters, tokens = await check_plan(session, plan, deployed)
    rows = plan_rows(plan, timings, parameters, tokens, pins)
    rows |= terms_rows(plan, timings, parameters, deployed)
    rows |= plan_capacity.describe(plan, timings, parameters)
    risks = await plan_risks(session, plan, timings, parameters)
    risks += () if deployed else founding_risks(plan, parameters)
    risks += [
        f"the pin of chain {ledger.spec.id} is not checked: give that chain an rpc"
        for ledger in plan.ledgers
        if ledger.spec.start_block and not ledger.rpc
    ]
    rows["deployment"] = "not deployed yet"
    if deployment.progress_file(path).exists():
        rows["deployment"] = "interrupted: repeat `keeper network deploy` to finish it"
    if deployed is not None:
        if record is None and deployment.record_file(path).exists():
            record = deployment.record_file(path)
        rows |= await deployed_rows(session, plan, timings, parameters, deployed, record)
        rows |= await api_rows(deployed.id, descriptor.listed_api(written), plan.api)
        risks += deployed_risks(rows)
    if as_json:
        print_json(rows | ({"warning": "; ".join(risks)} if risks else {}))
    else:
        print_rows(plan.name, list(rows.items()))
    for risk in risks:
        typer.echo(f"UNSAFE: {risk}", err=True)
    if risks or (strict and not is_founded(rows)):
        raise typer.Exit(1)


@app.command()
@asynchronous
async def deploy(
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

    The deployer pays for the deployment and registers the first committee. It then remains the
    governor, which can only propose parameters and pause for six hours a week. The command prints
    each chain's cost first, and sends nothing unless the deployer can pay for all of them.
    """
    plan, descriptor_file = network_plan.read(path), deployment.descriptor_file(path)
    session = _session(path, plan)
    if descriptor_file.exists():
        spec = descriptor.load(descriptor_file)
        if is_copied := deployment.copy_api(path, plan):
            typer.echo(f"{descriptor_file}: it lists the plan's api now; give it to traders")
        if await deployment.repair(session, path, spec, read_secret(key)):
            typer.echo(f"{descriptor_file}: its missing parts are deployed again")
            return
        if is_copied:
            return
        raise ConfigError(
            "the network is already deployed",
            where=str(descriptor_file),
            remedy="keeper network verify",
        )
    for label, text in (await check_pins(plan)).items():
        typer.echo(f"{label}: {text}", err=True)
    if plan.set != "devnet" and plan.ledgers and not quorum_can_take_bitcoin:
        raise ConfigError(
            "no contract guards a Bitcoin chain: a quorum of members can take all deposited coins"
            " at once, and deposits are not limited to the value of their bonds",
            where=str(path),
            remedy="remove the chain, or accept this risk with --quorum-can-take-bitcoin",
        )
    timings, parameters, _ = await check_plan(session, plan)
    risks = await plan_risks(session, plan, timings, parameters)
    if risks := [*risks, *founding_risks(plan, parameters)]:
        raise ConfigError(f"this plan can lose funds: {'; '.join(risks)}", where=str(path))
    typer.echo(f"members: {members_text(parameters)}", err=True)
    typer.echo("insurance: a deposit into the fund is a gift, which nothing returns", err=True)
    await deployment.deploy(session, path, plan, timings, parameters, read_secret(key))
    typer.echo(f"{descriptor_file}: give it to keepers (keeper init --network) and traders")


@app.command()
@asynchronous
async def found(
    path: File,
    key: Key,
    record: Annotated[
        Path, typer.Option(help="keys/recovery-1.bin of any member: the ceremony's record.")
    ],
    yes: Annotated[bool, typer.Option("--yes", help="Register without asking.")] = False,
) -> None:
    """Start a deployed network: check its first key ceremony and register the key on every chain.

    The ceremony is the members' distributed key generation. The command shows the members first.
    Each chain accepts only one first key. Repeat an interrupted command to finish it.
    """
    plan = network_plan.read(path)
    if not deployment.descriptor_file(path).exists():
        remedy = f"keeper network deploy {path} --key {key}"
        raise ConfigError(
            "this plan is not deployed", where=str(deployment.descriptor_file(path)), remedy=remedy
        )
    spec = descriptor.load(deployment.descriptor_file(path))
    refuse_older_contracts(spec)
    session = _session(path, plan)
    first = await first_committee.from_record(session, spec, record)
    addresses = ["0x" + member.address.hex() for member in first.committee.members]
    if unadmitted := "; ".join(unadmitted_members(spec, addresses)):
        raise ConfigError(unadmitted, remedy="register a key that the listed operators made")
    print_rows("First committee", list(first.rows()))
    if not yes:
        typer.confirm("Register this committee? It cannot be undone.", abort=True)
    secret = read_secret(key)
    for chain in plan.chains:
        await first_committee.register(session, chain.id, spec, first, secret)
        typer.echo(f"chain {chain.id}: registered", err=True)
    deployment.record_file(path).write_bytes(await trio.Path(record).read_bytes())
    deployment.forget_notes(path)
