"""Helpers for commands that read a contract or send an owner's transactions.

A key file is a keystore or holds 64 hex digits. It belongs to the owner of the tokens: a keeper's
own keys never sign for a trader.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.chain.evm.connect import with_chain
from keeper.cli.common.passwords import ask_password
from keeper.common.abi import balance_of
from keeper.common.errors import UnreachableError
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.settings import config, keys
from keeper.transactions.batch_sender import BatchCall
from keeper.transactions.cli_sender import CliSender
from keeper.transactions.notes import PendingTransactions
from keeper.transactions.signer import Sender, sender_of
from keeper.transactions.web3signer import NotSigned

T = TypeVar("T")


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


async def _with_sender(
    settings: config.Config,
    chain: ChainId,
    key: bytes | Sender,
    work: Callable[[CliSender], Awaitable[T]],
) -> T:
    pending = pending_transactions_of(settings)
    report = partial(typer.echo, err=True)
    return await with_chain(
        settings.endpoints[chain],
        chain,
        lambda client: work(CliSender(client, sender_of(key), pending, report)),
    )


def send(
    settings: config.Config, chain: ChainId, key: bytes | Sender, calls: Sequence[BatchCall]
) -> list[str]:
    """Send transactions on one chain, wait until they are mined, and return their hashes.

    Each hash is printed to stderr as soon as it is known. A repeated command waits for the pending
    transactions of the earlier attempt; see `CliSender`.

    Raises:
        LocalError: a transaction was rejected, reverted, or is not mined yet.
        RemoteFault: no endpoint answers.
    """
    try:
        return trio.run(_with_sender, settings, chain, key, lambda sender: sender.send(calls))
    except NotSigned as fault:
        raise UnreachableError(fault.detail, where=fault.culprit, remedy=fault.remedy) from fault


async def _call(settings: config.Config, chain: ChainId, method: str, *params: Any) -> Any:
    return await with_chain(
        settings.endpoints[chain], chain, lambda client: client.endpoints.call(method, params)
    )


def call_view(
    settings: config.Config, chain: ChainId, to: bytes, contract: str, function: str, *args: object
) -> tuple[Any, ...]:
    """Call a view function at the latest block. `contract` names the artifact that has its ABI.

    Raises:
        RemoteFault: no endpoint answers.
    """
    call = {
        "to": to_checksum_address(to),
        "data": "0x" + encode_call(contract, function, *args).hex(),
    }
    raw = trio.run(_call, settings, chain, "eth_call", call, "latest")
    return decode_result(contract, function, bytes.fromhex(raw[2:]))


def token_balance(settings: config.Config, chain: ChainId, token: bytes, owner: bytes) -> int:
    """Return an ERC-20 balance at the latest block.

    Raises:
        RemoteFault: no endpoint answers.
    """
    call = {"to": to_checksum_address(token), "data": "0x" + balance_of(owner).hex()}
    return int(trio.run(_call, settings, chain, "eth_call", call, "latest")[2:66] or "0", 16)
