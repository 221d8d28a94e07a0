"""`keeper network vault`: inspect a chain's vault, and migrate its balances to a successor.

    new         deploy this release's vault with the limits of the current one
    guard       put it under the chain's breaker: announce first, and repeat after the delay
    hand-over   cast this member's vote for it; a quorum of votes starts the delay
    show        list every vault with its balances, successor and migration time
    move        migrate the balances that keepers have not moved, after the delay

Keepers follow the migration automatically, and network.json does not change.

`ledger` is set only for a Bitcoin-family chain, which has no contracts.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chain
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call
from keeper.cli.common.onchain import ChainReader, pending_transactions_of, read_secret, send
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    format_expiry,
    print_json,
    print_sent,
    print_table,
)
from keeper.cli.network.app import MINING_TIMEOUT_S
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hex_input import parse_address_option
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.events import address, unsigned
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.devnet.batch_sender import BatchSender
from keeper.network.deploy.contracts import deploy_successor
from keeper.network.deploy.provenance import genuine_successor, has_code, vault_rules
from keeper.network.deploy.vault_moves import BalanceMove, move_balances
from keeper.settings import config, keys, network
from keeper.settings.network import ChainSpec
from keeper.settings.rules import rules_of
from keeper.transactions.calls import BatchCall
from keeper.transactions.cli_sender import CliSender
from keeper.transactions.signer import Signer

app = typer.Typer(no_args_is_help=True, help="Inspect a vault and migrate to its successor.")

Chain = Annotated[int, chain_option("The vault's chain.", "--chain")]
Key = Annotated[Path, typer.Option("--key", help="File with the key that pays and signs.")]
MIN_GAS = CallKind.DECIDING_VOTE.assumed(amsterdam=True)
"""A vote costs more than its estimate if other votes arrive first and make it the deciding one.
Unused gas costs nothing, so the figure for the Amsterdam hard fork also serves before that fork."""


@dataclass(frozen=True, slots=True)
class VaultStatus:
    """The state of one vault at the chain's head.

    Args:
        vault: its address.
        successor, ready: the successor and the time at which it takes over; 0 if there is none.
        delay: the migration delay in seconds; 0 for a vault of release 0.1.0, which cannot migrate.
        balances: (account, token) → amount.
    """

    vault: bytes
    successor: bytes = bytes(20)
    ready: int = 0
    delay: int = 0
    balances: Mapping[tuple[bytes, bytes], int] = field(default_factory=dict)

    def row(self, chain: ChainId) -> dict[str, Any]:
        """Return the JSON row."""
        return {
            "chain": chain,
            "vault": self.vault,
            "balances": len(self.balances),
            "successor": self.successor if self.ready else b"",
            "ready": self.ready,
        }


async def read_vaults(client: EvmChain, chain: ChainSpec) -> list[VaultStatus]:
    """Return a chain's vaults, the current one last."""
    head, vault, vaults = await client.head(), chain.contract("Vault"), dict[bytes, VaultStatus]()
    while vault is not None and vault not in vaults:
        balances: dict[tuple[bytes, bytes], int] = {}
        for log in await client.history(
            [vault], BlockNumber(chain.start_block), head.ref, [BALANCE_TOPIC]
        ):
            balances[log.topics[1], address(log.topics[2])] = unsigned(log.data, 0)
        balances = {place: amount for place, amount in balances.items() if amount}
        (answer,) = await client.calls([Call(vault, encode_call("Vault", "successor"))], head.ref)
        if not answer.ok or not answer.output:
            vaults[vault] = VaultStatus(vault, balances=balances)
            break
        voted_for, ready, delay = decode_result("Vault", "successor", answer.output)
        vaults[vault] = VaultStatus(vault, bytes.fromhex(voted_for[2:]), ready, delay, balances)
        vault = vaults[vault].successor if 0 < ready <= head.timestamp else None
    return list(vaults.values())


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
        self.reader = ChainReader(self.settings.endpoints)
        self.vaults = self.reader.read(self.id, partial(read_vaults, chain=self.spec))

    def on_chain(self, work: Any) -> Any:
        """Run a job that is not safe to repeat, and return its result."""
        return trio.run(with_chain, self.settings.endpoints[self.id], self.id, work)

    @property
    def current(self) -> VaultStatus:
        """The vault that currently receives deposits.

        Raises:
            LocalError: it does not support migration.
        """
        last = self.vaults[-1]
        if not last.delay:
            raise LocalError(
                "a vault of release 0.1.0 cannot migrate to a successor",
                where="0x" + last.vault.hex(),
                remedy="its owners withdraw: see docs/how-to/upgrade.md",
            )
        return last

    def read(self, to: bytes, name: str, function: str, *args: object) -> tuple[Any, ...]:
        """Call a view function at the latest block."""
        call = {"to": "0x" + to.hex(), "data": "0x" + encode_call(name, function, *args).hex()}
        raw = self.reader.read(
            self.id, lambda client: client.endpoints.call("eth_call", (call, "latest"))
        )
        return decode_result(name, function, bytes.fromhex(raw[2:]))

    def send(self, key: bytes, to: bytes, name: str, function: str, *args: object) -> str:
        """Send one call and return its hash."""
        call = BatchCall(to, encode_call(name, function, *args), min_gas=MIN_GAS)
        return send(self.settings, self.id, key, [call], self.reader.outages[self.id])[0]


@app.command()
def show(
    chain: Annotated[int, chain_option("The chain; all chains by default.")] = 0,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show every vault with its number of balances, its successor and the migration time."""
    specs = network.load(config.load(home.resolve()).network_file).chains
    chosen = [chain] if chain else [chain.id for chain in specs if chain.vault and not chain.ledger]
    per_chain = [_ChainVaults(home, chain_id) for chain_id in chosen]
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
def new(chain: Chain, key: Key, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Deploy a vault with the limits of the current one. Nothing changes until members vote."""
    vaults, secret = _ChainVaults(home, chain), read_secret(key)
    old = vaults.current

    async def work(client: EvmChain) -> bytes:
        wallet = BatchSender(client.endpoints.ranked()[0].rpc, vaults.id, secret, MINING_TIMEOUT_S)
        return await deploy_successor(wallet, vaults.spec, old.vault)

    new_vault = vaults.on_chain(work)
    if as_json:
        print_json({"chain": vaults.id, "vault": new_vault})
    else:
        text = "0x" + new_vault.hex()
        typer.echo(
            f"{text}: after the governor's `keeper network vault guard`, members vote by"
            f" keeper network vault hand-over {text} --chain {vaults.id}"
        )


@app.command()
def guard(
    vault: Annotated[str, typer.Argument(help="The new vault's address.")],
    chain: Chain,
    key: Key,
    home: Home = Path(),
) -> None:
    """Apply the circuit breaker's limits to a new vault. This needs the governor's key.

    The first call announces the change. Repeat the command after the breaker's delay.
    """
    vaults, secret, to = (
        _ChainVaults(home, chain),
        read_secret(key),
        parse_address_option(vault, "VAULT"),
    )
    breaker = vaults.spec.contract("Breaker")
    if breaker is None:
        raise ConfigError(f"chain {chain} has no breaker", where="--chain")
    try:
        vaults.send(secret, breaker, "Breaker", "set_guard", to, True)
    except LocalError as refused:
        if not any(reason in str(refused) for reason in ("steps: not announced", "steps: expired")):
            raise
        (change,) = vaults.read(breaker, "Breaker", "guard_change", to, True)
        vaults.send(secret, breaker, "Breaker", "announce", change)
        typer.echo("announced: repeat the command when the breaker's delay is over")
        return
    typer.echo("the breaker's limits now apply to this vault too")


@app.command("hand-over")
def hand_over(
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
    vaults = _ChainVaults(home, chain)
    old = vaults.current
    if any(to):
        _check_successor(vaults, old, to)
        # network.json shows only the first rule set.
        if not rules_of(vaults.network.rule_set).discounts_exits:
            typer.echo(
                f"WARNING: this network was founded with rule set {vaults.network.rule_set}. Unless"
                " it has switched to rule set 3, do that before balances move, or vote for `none`;"
                " see docs/how-to/migrate-a-vault.md",
                err=True,
            )
    own_keys = keys.load(vaults.settings.keys, vaults.settings.password())
    sent = vaults.send(own_keys.operator, old.vault, "Vault", "hand_over", to)
    voted_for, ready, _ = vaults.read(old.vault, "Vault", "successor")
    decided = bool(ready) and bytes.fromhex(voted_for[2:]) == to
    if as_json:
        print_json({"transaction": sent, "decided": decided, "ready": ready if decided else 0})
    elif decided:
        typer.echo(f"a quorum has voted: balances move there from {format_expiry(ready)} on")
    else:
        typer.echo("voted; waiting for a quorum")


def _check_successor(vaults: _ChainVaults, old: VaultStatus, to: bytes) -> None:
    """Refuse every address but that of this release's vault with the current one's rules.

    Raises:
        LocalError: it is another address, it is not deployed, or no breaker would limit it.
    """

    async def work(client: EvmChain) -> tuple[bytes, bool]:
        async def call(method: str, *params: object) -> Any:
            return await client.endpoints.call(method, list(params))

        if not any((await vault_rules(call, vaults.spec, old.vault)).breaker):
            raise LocalError(
                "the vault has no breaker, so anyone could bind one to its successor and block it",
                where="0x" + old.vault.hex(),
                remedy="do not migrate this vault; its owners can withdraw",
            )
        return await genuine_successor(call, vaults.spec, old.vault), await has_code(call, to)

    genuine, deployed = vaults.reader.read(vaults.id, work)
    if to != genuine:
        raise LocalError(
            "this is not a vault of this release with the current vault's rules, which would be at"
            f" 0x{genuine.hex()}",
            where="0x" + to.hex(),
            remedy="do not vote for it; `keeper network vault new` deploys the valid one",
        )
    if not deployed:
        raise LocalError(
            "this vault is not deployed", where="0x" + to.hex(), remedy="keeper network vault new"
        )
    breaker = bytes.fromhex(vaults.read(to, "Vault", "breaker")[0][2:])
    if not vaults.read(breaker, "Breaker", "guards", to)[0]:
        raise LocalError(
            "the breaker would neither limit this vault nor count its deposits",
            where="0x" + to.hex(),
            remedy="vote after the governor has completed `keeper network vault guard`",
        )


@app.command()
def move(chain: Chain, key: Key, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Move the remaining balances out of replaced vaults. Any account may do this."""
    vaults, secret = _ChainVaults(home, chain), read_secret(key)
    moves = [
        BalanceMove(old.vault, *balance) for old in vaults.vaults[:-1] for balance in old.balances
    ]

    async def work(client: EvmChain) -> tuple[list[str], dict[BalanceMove, str]]:
        notes, report = pending_transactions_of(vaults.settings), partial(typer.echo, err=True)
        listed = {token.address for token in vaults.spec.tokens}
        return await move_balances(CliSender(client, Signer(secret), notes, report), moves, listed)

    sent, skipped = vaults.on_chain(work)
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
