"""Helpers for commands that read a contract or send an owner's transactions.

A key file is a keystore or holds 64 hex digits. It belongs to the owner of the tokens: a keeper's
own keys never sign for a trader.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import typer

from keeper.chain.evm import codec
from keeper.cli.common.loop import running_command
from keeper.cli.common.passwords import ask_password
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.settings import config, keys, network
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.signer import Sender


def evm_chains(settings: config.Config) -> list[ChainId]:
    """Return the home's chains without those of the Bitcoin family."""
    specs = network.load(settings.network_file).chains if settings.network_file.exists() else ()
    # Only a chain of the Bitcoin family has a `ledger`.
    bitcoin_chains = {spec.id for spec in specs if spec.ledger}
    return [chain for chain in settings.endpoints if chain not in bitcoin_chains]


def print_progress(text: str) -> None:
    """Tell the user of a wait or of a transaction."""
    typer.echo(printable(text), err=True)


def new_session(
    endpoints: Mapping[ChainId, Sequence[str]], notes: PendingTransactions | None = None
) -> Session:
    """Return a session that ends with the running command."""
    return Session(running_command.get().nursery, endpoints, print_progress, notes)


def session_of(settings: config.Config) -> Session:
    """Return the running command's one session on the chains of its home."""
    command = running_command.get()
    if command.home_session is None:
        command.home_session = new_session(settings.endpoints, pending_transactions_of(settings))
        command.home_settings = settings
    return command.home_session


def whole_session_of(settings: config.Config) -> Session:
    """Return it for a command that must otherwise be repeated if it misses one chain."""
    session = session_of(settings)
    session.steps.waits_for_errors_after = 1
    return session


def read_secret(path: Path) -> bytes:
    """Return the private key in a file, and prompt for the password if it is a keystore.

    Raises:
        KeyFileError: the file has no key, or the password is wrong.
    """
    remedy = "run the command in a terminal, or pipe the keystore's password into it"
    return keys.read_secret(
        path.expanduser(), lambda: ask_password("Password of the keystore", remedy)
    )


def pending_transactions_of(settings: config.Config) -> PendingTransactions:
    """Return the record of transactions that earlier attempts left unconfirmed."""
    return PendingTransactions(settings.home / "under-way.json")


async def send(
    settings: config.Config, chain: ChainId, key: bytes | Sender, calls: Sequence[BatchCall]
) -> list[str]:
    """Return the hashes of the transactions that `Session.send` has got mined."""
    receipts = await session_of(settings).send(chain, key, calls)
    return [codec.to_hex(receipt.transaction) for receipt in receipts]


async def call_view(
    settings: config.Config, chain: ChainId, to: bytes, contract: str, function: str, *args: object
) -> tuple[Any, ...]:
    """Call a view function at the latest block. `contract` names the artifact that has its ABI.

    Raises:
        RemoteFault: no endpoint answers.
    """
    raw = await session_of(settings).call(chain, to, encode_call(contract, function, *args))
    return decode_result(contract, function, raw)
