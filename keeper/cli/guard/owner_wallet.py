"""Have an owner's wallet fulfil a command's requests: in a browser, with a key file, or by hand."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.cli.common.keeper_api import is_running
from keeper.cli.common.loop import running_command
from keeper.cli.common.onchain import print_progress, read_secret
from keeper.cli.common.output import console, print_json
from keeper.common.errors import ConfigError
from keeper.guard.setup.signing.answers import answer_with_key, still_open
from keeper.guard.setup.signing.page_server import (
    PageServer,
    ask_in_browser,
    safe_batches,
)
from keeper.guard.setup.signing.wallet import Propose, WalletPage
from keeper.settings.keys import address_of
from keeper.transactions.sessions.session import Session
from keeper.web.client import get_json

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


async def keeper_verdict() -> dict[str, Any]:
    """Return the verdict of the keeper in the running command's home."""
    settings = running_command.get().home_settings
    verdict = settings and await get_json(settings.http.host, settings.http.port, "/verdict")
    if settings and isinstance(verdict, dict) and is_running(settings.home):
        return verdict
    why = "Signed orders act only while a keeper runs."
    silent = {"state": "unknown", "title": "No keeper answers here.", "why": why}
    return {"ready": False, "alerts": [silent]}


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

    def without_signatures(self) -> OwnerWallet:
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
    ) -> OwnerWallet:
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
        server = PageServer(
            self.port,
            running_command.get().nursery,
            print_progress,
            has_key=bool(self.secret),
            keeper=keeper_verdict,
        )
        self._decided_on.append(server)
        return await server.decide(propose)

    async def fulfil(self, page: WalletPage, session: Session) -> bool:
        """Get the requests done that are not done yet. Return False if they were only printed.

        Raises:
            LocalError: a request was refused, or was not done in time.
            RemoteFault: a chain cannot be read.
        """
        requests = await still_open(session, page.requests, self.signatures)
        return await self.ask(replace(page, requests=requests), session)

    async def ask(self, page: WalletPage, session: Session) -> bool:
        """Like `fulfil`, for a page that has only open requests."""
        requests = page.requests
        if self._decided_on:
            answer = partial(answer_with_key, session, self.secret) if self.secret else None
            await self._decided_on.pop().ask(page, answer)
        elif requests and self.port and not self.secret:
            await ask_in_browser(page, self.port, print_progress, keeper_verdict)
        elif self.secret:
            for request in requests:
                await answer_with_key(session, self.secret, request)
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
