"""`keeper network vault`: inspect a chain's vault, and migrate its balances to a successor.

Keepers follow the migration automatically, and network.json does not change. A network with older
contracts gets no new vault, but can finish or cancel a migration that its members have decided.

`ledger` is set only for a Bitcoin-family chain, which has no contracts.
"""

from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import (
    call_view,
    pending_transactions_of,
    read_secret,
    send,
    session_of,
)
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    format_expiry,
    print_json,
    print_sent,
    print_table,
)
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hex_input import parse_address_option
from keeper.contracts import encode_call
from keeper.network.deploy.contracts import deploy_successor
from keeper.network.deploy.deployer import SessionDeployer
from keeper.network.deploy.provenance import END_NETWORK, refuse_older_contracts
from keeper.network.deploy.vault_moves import BalanceMove, move_balances
from keeper.network.deploy.vaults import VaultStatus, check_successor, read_vaults
from keeper.network.governor import VOTE_GAS
from keeper.settings import config, keys, network
from keeper.transactions.calls import BatchCall

app = typer.Typer(no_args_is_help=True, help="Inspect a vault and migrate to its successor.")

Chain = Annotated[int, chain_option("The vault's chain.", "--chain")]
Key = Annotated[Path, typer.Option("--key", help="File with the key that pays and signs.")]


class _ChainVaults:
    """The vaults of one chain, accessed with a home's settings."""

    def __init__(self, home: Path, chain: int) -> None:
        self.settings = config.load(home.resolve())
        self.network = network.load(self.settings.network_file)
        specs = self.network.chains
        matching = [
            candidate
            for candidate in specs
            if candidate.id == chain and candidate.vault and not candidate.ledger
        ]
        if not matching:
            chains = ", ".join(str(chain.id) for chain in specs if chain.vault and not chain.ledger)
            raise ConfigError(
                f"no vault on chain {chain}", where="--chain", remedy=f"choose one of {chains}"
            )
        self.spec, self.id = matching[0], matching[0].id
        self.session, self.vaults = session_of(self.settings), list[VaultStatus]()

    @classmethod
    async def load(cls, home: Path, chain: int) -> _ChainVaults:
        """Return the vaults as the chain's head shows them."""
        found = cls(home, chain)
        found.vaults = await found.session.read(found.id, partial(read_vaults, chain=found.spec))
        return found

    @property
    def current(self) -> VaultStatus:
        """The vault that currently receives deposits.

        Raises:
            LocalError: it does not support migration.
        """
        last = self.vaults[-1]
        if not last.delay:
            raise LocalError(
                "this network's vaults are of contract version 1, and cannot migrate",
                where="0x" + last.vault.hex(),
                remedy=END_NETWORK,
            )
        return last

    async def read(self, to: bytes, name: str, function: str, *args: object) -> tuple[Any, ...]:
        """Call a view function at the latest block."""
        return await call_view(self.settings, self.id, to, name, function, *args)

    async def send(self, key: bytes, to: bytes, name: str, function: str, *args: object) -> str:
        """Send one call and return its hash."""
        call = BatchCall(to, encode_call(name, function, *args), min_gas=VOTE_GAS)
        return (await send(self.settings, self.id, key, [call]))[0]

    async def vote(self, key: bytes, successor: bytes) -> str:
        """Cast a vote that counts now, and return its hash.

        An interrupted command resumes its vote, which a new epoch or election may have discarded.
        """
        vault, data = self.current.vault, encode_call("Vault", "hand_over", successor)
        call = BatchCall(vault, data, min_gas=VOTE_GAS)
        again = Call(vault, data, keys.address_of(key))
        before = (await self.session.read(self.id, lambda on: on.head())).ref

        async def can_vote(chain: EvmChain) -> bool:
            # A lagging node's head could precede the vote, and an older state may be pruned.
            newest = max(before.number, (await chain.head()).ref.number)
            (block,) = await chain.by_number([newest])
            return (await chain.simulate(again, block.ref)).ok

        (mined,) = await self.session.send(self.id, key, [call])
        is_resumed = mined.block.number <= before.number
        if is_resumed and await self.session.read(self.id, can_vote):
            (mined,) = await self.session.send(self.id, key, [call])
        return "0x" + mined.transaction.hex()


@app.command()
@asynchronous
async def show(
    chain: Annotated[int, chain_option("The chain; all chains by default.")] = 0,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show every vault with its number of balances, its successor and the migration time."""
    specs = network.load(config.load(home.resolve()).network_file).chains
    chosen = [chain] if chain else [chain.id for chain in specs if chain.vault and not chain.ledger]
    per_chain = [await _ChainVaults.load(home, chain_id) for chain_id in chosen]
    rows = [vault.row(vaults.id) for vaults in per_chain for vault in vaults.vaults]
    if as_json:
        print_json(rows)
        return
    cells = [
        (
            row["chain"],
            "0x" + row["vault"].hex(),
            row["balances"],
            "0x" + row["successor"].hex() if row["ready"] else "",
            format_expiry(row["ready"]) if row["ready"] else "",
        )
        for row in rows
    ]
    print_table(("chain", "vault", "balances", "successor", "from"), cells, "Vaults")


@app.command()
@asynchronous
async def new(chain: Chain, key: Key, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Deploy a vault with the limits of the current one. Nothing changes until members vote."""
    vaults, secret = await _ChainVaults.load(home, chain), read_secret(key)
    refuse_older_contracts(vaults.network)
    old = vaults.current
    deployer = SessionDeployer(vaults.session, vaults.id, secret)
    new_vault = await deploy_successor(deployer, vaults.spec, old.vault)
    if as_json:
        print_json({"chain": vaults.id, "vault": new_vault})
    else:
        text = "0x" + new_vault.hex()
        typer.echo(
            f"{text}: after `keeper network vault guard`, members vote by"
            f" keeper network vault hand-over {text} --chain {vaults.id}"
        )


@app.command()
@asynchronous
async def guard(
    vault: Annotated[str, typer.Argument(help="The new vault's address.")],
    chain: Chain,
    key: Annotated[
        Path | None, typer.Option("--key", help="Before contract version 7, the governor's key.")
    ] = None,
    home: Home = Path(),
) -> None:
    """Vote as this member to apply the circuit breaker's limits to a new vault.

    A quorum of votes starts the breaker's delay. One member repeats the command after it.
    """
    vaults, to = await _ChainVaults.load(home, chain), parse_address_option(vault, "VAULT")
    takes_votes = vaults.network.contracts_on(vaults.id).pauses_expire
    if takes_votes:
        await check_successor(vaults.session, vaults.spec, vaults.current.vault, to, is_guard=False)
        secret = keys.load(vaults.settings.keys, vaults.settings.password()).operator
    elif key is None:
        raise ConfigError("in this network, the governor does this", remedy="give its --key")
    else:
        secret = read_secret(key)
    breaker = vaults.spec.contract("Breaker")
    if breaker is None:
        raise ConfigError(f"chain {chain} has no breaker", where="--chain")
    try:
        await vaults.send(secret, breaker, "Breaker", "set_guard", to, True)
    except LocalError as refused:
        if not any(reason in str(refused) for reason in ("steps: not announced", "steps: expired")):
            raise
        (change,) = await vaults.read(breaker, "Breaker", "guard_change", to, True)
        await vaults.send(secret, breaker, "Breaker", "announce", change)
        step = "voted; once a quorum has," if takes_votes else "announced:"
        typer.echo(f"{step} repeat the command when the breaker's delay is over")
        return
    typer.echo("the breaker's limits now apply to this vault too")


@app.command("hand-over")
@asynchronous
async def hand_over(
    successor: Annotated[
        str, typer.Argument(help="Address of the vault; `none` to vote for no successor.")
    ],
    chain: Chain,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Vote as this member for a successor vault. A quorum of votes starts the migration delay."""
    to = bytes(20) if successor == "none" else parse_address_option(successor, "SUCCESSOR")
    pending_transactions_of(config.load(home.resolve())).check_writable()
    vaults = await _ChainVaults.load(home, chain)
    old = vaults.current
    if any(to):
        refuse_older_contracts(vaults.network)
        await check_successor(vaults.session, vaults.spec, old.vault, to)
    own_keys = keys.load(vaults.settings.keys, vaults.settings.password())
    sent = await vaults.vote(own_keys.operator, to)
    voted_for, ready, _ = await vaults.read(old.vault, "Vault", "successor")
    decided = bool(ready) and bytes.fromhex(voted_for[2:]) == to
    if as_json:
        print_json({"transaction": sent, "decided": decided, "ready": ready if decided else 0})
    elif decided:
        typer.echo(f"a quorum has voted: balances move there from {format_expiry(ready)} on")
    else:
        typer.echo("voted; waiting for a quorum")


@app.command()
@asynchronous
async def move(chain: Chain, key: Key, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Move the remaining balances out of replaced vaults. Any account may do this."""
    vaults, secret = await _ChainVaults.load(home, chain), read_secret(key)
    moves = [
        BalanceMove(old.vault, *balance) for old in vaults.vaults[:-1] for balance in old.balances
    ]
    listed = {token.address for token in vaults.spec.tokens}
    sent, skipped = await move_balances(vaults.session.sender(vaults.id, secret), moves, listed)
    if as_json:
        rows = [asdict(left) | {"reason": why} for left, why in skipped.items()]
        print_json({"moved": len(sent), "transactions": sent, "skipped": rows})
    elif sent:
        print_sent(sent, "Moved")
    elif not skipped:
        typer.echo("no balances are left to move")
    if skipped:
        if not as_json:
            cells = [
                ("0x" + left.token.hex(), "0x" + left.account.hex(), why)
                for left, why in skipped.items()
            ]
            print_table(("token", "account", "reason"), cells, "Skipped")
        raise typer.Exit(1)
