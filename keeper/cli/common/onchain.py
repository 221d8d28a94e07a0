"""Helpers for commands that read a contract or send an owner's transactions.

A key file is a keystore or holds 64 hex digits. It belongs to the owner of the tokens: a keeper's
own keys never sign for a trader.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chain, with_chains
from keeper.chain.port import Receipt
from keeper.chain.rejections import Rejection, rejection_of
from keeper.chain.rpc import Rpc
from keeper.cli.common.passwords import ask_password
from keeper.common.abi import balance_of
from keeper.common.chain_facts import FACTS
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.guard.outages import PAUSES_S, FailedRequest, Outages, failed_requests, outlasting
from keeper.guard.retries import with_retrying_chains
from keeper.settings import config, keys
from keeper.transactions.calls import BatchCall
from keeper.transactions.cli_sender import CliSender, Pacing
from keeper.transactions.notes import PendingTransactions
from keeper.transactions.signer import Sender, sender_of
from keeper.transactions.web3signer import NotSigned

T = TypeVar("T")
_OUTAGE_PACING = Pacing(PAUSES_S, poll_share=1.25, max_poll_s=11)
"""A minute in which transactions are refused or dropped then costs about ten polls."""


class ChainReader:
    """Runs the reads of one command, and waits out an outage of a chain that has answered it."""

    def __init__(self, endpoints: Mapping[ChainId, Sequence[str | Rpc]]) -> None:
        self._endpoints = endpoints
        self.outages = {chain: Outages(print_wait) for chain in endpoints}
        """Each chain has its own, so that a wrong endpoint of a later chain causes no wait."""

    def read(self, chain: ChainId, step: Callable[[EvmChain], Awaitable[T]]) -> T:
        """Return the result of a step that is safe to repeat."""

        async def run(chains: dict[ChainId, EvmChain]) -> T:
            return await outlasting(partial(step, chains[chain]))

        endpoints = {chain: self._endpoints[chain]}
        result: T = trio.run(with_retrying_chains, endpoints, run, self.outages[chain])
        return result


def print_wait(text: str) -> None:
    """Tell the user that a command waits out an outage."""
    typer.echo(printable(text), err=True)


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


async def _raise_during_fee_spike(chain: EvmChain, refusal: RemoteFault) -> None:
    """Raise a refusal again while the base fee is above the level of a crash."""
    if chain.id in FACTS and (await chain.head()).base_fee > FACTS[chain.id].crash_fee:
        detail = f"the fees are unusually high: {refusal.detail}"
        raise RemoteFault(refusal.culprit, refusal.reason, detail)


async def execute_despite_outages(sender: CliSender, calls: Sequence[BatchCall]) -> list[Receipt]:
    """Send calls as a step of `outlasting`. A repeat resumes with the same signed bytes."""
    name = chain_name(sender.chain.id)

    async def execute() -> list[Receipt]:
        try:
            return await sender.execute(calls)
        except RemoteFault as fault:
            if sender.unanswered:
                resend = partial(sender.resend, sender.unanswered)
                failed_requests().append(FailedRequest(name, fault, resend))
            elif rejection_of(fault.detail) in (Rejection.OVERPRICED, Rejection.NO_FUNDS):
                probe = partial(_raise_during_fee_spike, sender.chain, fault)
                try:
                    await probe()
                except RemoteFault as spike:
                    failed_requests().append(FailedRequest(name, spike, probe))
                    raise UnreachableError(fault.detail, where=name) from spike
            raise

    sender.pacing = _OUTAGE_PACING
    with sender.lock(calls):
        return await outlasting(execute)


def send(
    settings: config.Config,
    chain: ChainId,
    key: bytes | Sender,
    calls: Sequence[BatchCall],
    outages: Outages | None = None,
) -> list[str]:
    """Send transactions on one chain, wait until they are mined, and return their hashes.

    Each hash is printed to stderr as soon as it is known. A repeated command waits for the pending
    transactions of the earlier attempt; see `CliSender`. With `outages`, failed requests are
    repeated.

    Raises:
        LocalError: a transaction was rejected, reverted, or is not mined yet.
        RemoteFault: no endpoint answers.
    """

    async def run(chains: dict[ChainId, EvmChain]) -> list[str]:
        report = partial(typer.echo, err=True)
        sender = CliSender(chains[chain], sender_of(key), pending_transactions_of(settings), report)
        if outages is None:
            return await sender.send(calls)
        receipts = await execute_despite_outages(sender, calls)
        return ["0x" + receipt.transaction.hex() for receipt in receipts]

    endpoints = {chain: settings.endpoints[chain]}
    try:
        if outages is None:
            return trio.run(with_chains, endpoints, run)
        return trio.run(with_retrying_chains, endpoints, run, outages)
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
