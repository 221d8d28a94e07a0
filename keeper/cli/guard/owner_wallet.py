"""Have an owner's wallet fulfil a command's requests: in a browser, with a key file, or by hand."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Annotated

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Receipt
from keeper.cli.common.loop import running_command
from keeper.cli.common.onchain import read_secret
from keeper.cli.common.output import console, print_json
from keeper.cli.common.wallet import (
    PENDING_POLL_S,
    PageServer,
    ask_in_browser,
    poll_interval_s,
    safe_batches,
)
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.guard.setup.wallet import Propose, WalletPage, WalletRequest
from keeper.settings.keys import address_of
from keeper.transactions.calls import BatchCall
from keeper.transactions.session import Session
from keeper.transactions.session_sender import WAIT_S, SessionSender

PANEL = "The owner's wallet"
DEFAULT_PORT = 9643
Browser = Annotated[
    bool,
    typer.Option(
        "--browser", help="Ask the owner's wallet on a local page.", rich_help_panel=PANEL
    ),
]
Port = Annotated[
    int, typer.Option(min=1, max=65_535, help="Port of that page.", rich_help_panel=PANEL)
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        "--key",
        help="Sign and send with the owner's keystore or key file. The key is not stored.",
        rich_help_panel=PANEL,
    ),
]


@dataclass(frozen=True, slots=True)
class OwnerWallet:
    """How the owner answers. Without a port and a key, the open requests are printed.

    With both, the owner decides on the page, and the key signs.

    Args:
        port: of the browser's page, or 0.
        secret: the owner's private key, or nothing.
        signatures: answers to requests that an earlier run printed, in any order.
    """

    port: int = 0
    secret: bytes = b""
    signatures: tuple[bytes, ...] = ()
    _decided_on: list[PageServer] = field(default_factory=list, compare=False)
    """The page on which the owner has decided, until it gets its requests."""

    def __repr__(self) -> str:
        return "OwnerWallet(…)"

    def without_signatures(self) -> "OwnerWallet":
        """Return the wallet for a further page, which the given signatures do not answer."""
        return replace(self, signatures=())

    @classmethod
    def of(
        cls,
        owner: bytes,
        browser: bool,
        port: int,
        key: Path | None,
        signatures: Sequence[str] = (),
        *,
        decides: bool = False,
    ) -> "OwnerWallet":
        """Return the wallet that a command's options describe.

        `decides` means that the command's page has choices, so it is also of use with a key.

        Raises:
            ConfigError: they contradict each other, or the key is not the owner's.
        """
        has_key = key is not None
        if (browser and not (decides and has_key)) + has_key + bool(signatures) > 1:
            raise ConfigError(
                "these options exclude each other",
                where="--browser, --key, --signature",
                remedy="give one of them",
            )
        secret = b"" if key is None else read_secret(key)
        if secret and address_of(secret) != owner:
            address = to_checksum_address(address_of(secret))
            raise ConfigError(
                f"this is the key of {address}, not of {to_checksum_address(owner)}",
                where="--key",
                remedy="give the owner's key; for a Safe, use --browser or the printed requests",
            )
        return cls(port * browser, secret, tuple(hex_option(s, "--signature") for s in signatures))

    @property
    def is_present(self) -> bool:
        """Whether the command can ask it."""
        return bool(self.port or self.secret)

    async def decide(self, propose: Propose) -> bytes:
        """Return the choices that the owner makes on the page, which stays open for the requests.

        Raises:
            ConfigError: the owner did not decide in time, or the port is taken.
        """
        server = PageServer(self.port, running_command.get().nursery, has_key=bool(self.secret))
        self._decided_on.append(server)
        return await server.decide(propose)

    async def fulfil(self, page: WalletPage, session: Session) -> bool:
        """Get the requests done that are not done yet. Return False if they were only printed.

        Raises:
            LocalError: a request was refused, or was not done in time.
            RemoteFault: a chain cannot be read.
        """
        if self.signatures:  # a node that lags would have the sent transactions printed again
            calls = [one.content for one in page.requests if isinstance(one.content, BridgeCall)]
            for chain in dict.fromkeys(call.chain for call in calls):
                await _wait_while_it_lags(session, session.chain(chain))
        requests = await open_requests(session, page.requests)
        for signature in self.signatures:
            await _take_signature(session, signature, page.requests, requests)
        return await self.ask(replace(page, requests=requests), session)

    async def ask(self, page: WalletPage, session: Session) -> bool:
        """Like `fulfil`, for a page that has only open requests."""
        requests = page.requests
        if self._decided_on:
            answer = partial(self._answer, session=session) if self.secret else None
            await self._decided_on.pop().ask(page, answer)
        elif requests and self.port and not self.secret:
            await ask_in_browser(page, self.port)
        elif self.secret:
            for request in requests:
                await self._answer(request, session)
        elif requests:
            console(err=True).print(
                "note: send the transactions with the owner's wallet. Then repeat this command."
                if all(isinstance(request.content, BridgeCall) for request in requests)
                else "note: send the transactions and sign the typed data with the owner's wallet."
                " Then repeat this command, with a --signature for each signature."
            )
            print_json(
                {
                    "account": page.account,
                    "terms": {title: dict(rows) for title, rows in page.sections},
                    "requests": [request.json() for request in requests],
                    "safe_batches": safe_batches(page),
                }
            )
            return False
        return True

    async def _answer(self, request: WalletRequest, session: Session) -> None:
        session.report(request.text)
        mined: tuple[SessionSender, Receipt] | None = None
        if isinstance(call := request.content, BridgeCall):
            sender = replace(session.sender(call.chain, self.secret), waits_for_fees=False)
            (receipt,) = await sender.send([BatchCall(call.to, call.data, call.value)])
            answer, mined = receipt.transaction, (sender, receipt)
        else:
            from eth_account import Account  # takes half a second to import
            from eth_account.messages import encode_typed_data

            message = encode_typed_data(full_message=dict(call))
            answer = bytes(Account.sign_message(message, self.secret).signature)
        answered_at = trio.current_time()
        with trio.move_on_after(WAIT_S):
            while not await session.step(partial(request.check, answer)):  # an endpoint may lag
                if mined and await _is_undone(mined[0].chain, mined[1]):
                    await _send_again(mined[0], answer, request)
                    mined = None
                await trio.sleep(poll_interval_s(answered_at))
            return
        raise ConfigError(
            f"the chain does not show this yet: {request.text}",
            where="--key",
            remedy="repeat the command",
        )


async def open_requests(
    session: Session, requests: Sequence[WalletRequest], *, waits: bool = True
) -> list[WalletRequest]:
    """Return the requests that are not done yet, or raise `RemoteFault`."""
    return [
        one for one in requests if not await session.step(partial(one.check, None), waits=waits)
    ]


async def _wait_while_it_lags(session: Session, chain: EvmChain) -> None:
    """Treat it as an outage if a chain's blocks are old although they advance."""
    number = chain.latest.number

    async def check() -> None:
        await chain.head()
        if chain.head_age.stale and chain.latest.number != number:
            raise RemoteFault("endpoints", Reason.MISSING_BLOCK, chain.head_age.stale)

    if chain.head_age.stale:
        await trio.sleep(PENDING_POLL_S)
        with suppress(RemoteFault):
            await session.step(check, chain=chain.id)


async def _send_again(sender: SessionSender, transaction: bytes, request: WalletRequest) -> None:
    """Send the same bytes of all this command's transactions that a reorg has undone."""
    with suppress(RemoteFault):
        if await sender.resend_undone(await sender.chain.pending_nonce(sender.signer.address)):
            return
    with suppress(RemoteFault):
        if any(await sender.chain.known([transaction])):
            return  # the node has put it back into its mempool
    raise ConfigError(
        f"a reorg has undone this: {request.text}", where="--key", remedy="repeat the command"
    )


async def _is_undone(chain: EvmChain, receipt: Receipt) -> bool:
    """Return whether another block has replaced a receipt's, and no block has its transaction."""
    with suppress(RemoteFault):
        if (chain.latest.number or 0) >= receipt.block.number:
            (header,) = await chain.by_number([receipt.block.number])
            if header.ref.hash != receipt.block.hash:
                return await chain.receipt(receipt.transaction) is None
    return False


async def _take_signature(
    session: Session,
    signature: bytes,
    requests: Sequence[WalletRequest],
    still_open: list[WalletRequest],
) -> None:
    """Find the request that a signature answers, and remove it from the open ones."""
    for request in requests:
        with suppress(ValueError):
            check = partial(request.check, signature)
            if not isinstance(request.content, BridgeCall) and await session.step(check):
                still_open[:] = [other for other in still_open if other is not request]
                return
    raise ConfigError(
        f"0x{signature.hex():.12}… is not the owner's signature of a printed order",
        where="--signature",
        remedy="give the same options as before, or run the command without --signature and sign"
        " what it prints",
    )


def hex_option(text: str, where: str) -> bytes:
    """Return the bytes of a signature.

    Raises:
        ConfigError: it is not hex.
    """
    try:
        return bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError as error:
        raise ConfigError(
            "the signature is not hex", where=where, remedy="copy it again from the wallet"
        ) from error
