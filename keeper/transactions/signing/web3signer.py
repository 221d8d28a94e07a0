"""Sign remotely through web3signer, which can keep the key in a KMS or a vault.

    GET  /api/v1/eth1/publicKeys            ─▶ ["0x" + 64 bytes of a public key, …]
    POST /api/v1/eth1/sign/KEY {"data": …}  ─▶ "0x" + r ‖ s ‖ v over keccak(data)

Any service with these two routes works. Every signature is verified before it is used.
Source: web3signer, OpenAPI of its eth1 mode.
"""

import json
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import trio

from keeper.common.crypto.ecdsa import CURVE_ORDER, signer_of
from keeper.common.errors import ConfigError, Failure, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.hex_input import read_bytes
from keeper.common.reasons import Reason
from keeper.common.schedule import Schedule
from keeper.common.text import printable
from keeper.settings.sections import SignerSection
from keeper.transactions.signing.signer import (
    Sender,
    UnsignedTransaction,
    preimage,
    text_preimage,
    with_signature,
)
from keeper.web.remote import Remote, Service
from keeper.web.tls import client_context

KEYS = "/api/v1/eth1/publicKeys"
SIGN = "/api/v1/eth1/sign/"
TIMEOUT_S = 5.0
"""The request timeout. A KMS signs in about 0.1 s, and a waiting sender misses blocks."""
SERVICE = Service(TIMEOUT_S, longest_pause_s=30)
"""No transaction is sent during a pause, so a long one is cut short."""
POLL_S = 12.0
"""The health check interval while idle, so that an alert is raised within half a minute."""
TEST_MESSAGE = "Flowkeeper asks whether this key signs."
_MAX_LISTED_ACCOUNTS = 3
"""The maximum number of other accounts listed in an error."""
_MAX_ERROR_CHARS = 200
"""The maximum number of characters of the service's response quoted in an error."""
_MISSING_KEY_REMEDY = (
    "load that key there, or name an account that it has in [signer] of keeper.toml"
)


class NotSigned(RemoteFault):
    """The service failed to sign.

    Args:
        name: the service's name.
        cause: the cause as a clause, such as "it has no key of 0x…".
        remedy: how the operator can fix it.
    """

    def __init__(self, name: str, cause: str, remedy: str) -> None:
        super().__init__(name, Reason.NOT_SIGNED, cause)
        self.remedy = remedy


def tls_of(section: SignerSection) -> ssl.SSLContext | None:
    """Return the TLS settings for a signer, or None if the system's are enough.

    Raises:
        ConfigError: a file cannot be loaded.
    """
    if not (section.certificate or section.authority):
        return None
    file = section.authority
    try:
        context = client_context(file or None)
        if file := section.certificate:
            context.load_cert_chain(file, password="")
    except OSError as error:
        raise ConfigError(
            f"cannot load {file}: {error.strerror}",
            where="[signer] of keeper.toml",
            remedy="name a PEM file; that of `certificate` also holds its key, without a password",
        ) from error
    return context


class RemoteSigner(Sender):
    """One account at a signing service.

    Args:
        url: the signer's URL, which may contain credentials (`keeper.common.endpoint_url`).
        address: of the account.
        tls: the result of `tls_of`.
    """

    def __init__(self, url: str, address: bytes, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(address)
        self._remote = Remote(url, SERVICE, tls=tls)
        self._key, self._signatures = "", Schedule()

    @property
    def last_error(self) -> str:
        """The cause of the last failure, until the service has signed again."""
        return self._signatures.failure

    async def run(self) -> None:
        """Check periodically that the service has the key, until cancelled."""
        while True:
            await self.poll()
            await trio.sleep(POLL_S)

    async def poll(self) -> None:
        """Check that the service has the key and, after a failure, that it can sign."""
        with suppress(NotSigned):  # the cause is recorded in `last_error`
            if self.last_error:
                await self.check()
            else:
                await self._find_key()

    async def check(self) -> None:
        """Request a test signature of a text that is not a transaction.

        Raises:
            NotSigned: the service failed to sign.
        """
        await self._sign_message(text_preimage(TEST_MESSAGE))

    async def signed(self, transaction: UnsignedTransaction) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction).

        Raises:
            NotSigned: the service does not sign.
        """
        return with_signature(transaction, await self._sign_message(preimage(transaction)))

    async def _sign_message(self, message: bytes) -> bytes:
        """Return the verified ECDSA signature r ‖ s ‖ v of a message's hash."""
        with self._recording_errors():
            key = self._key or await self._find_key()
            body = {"data": "0x" + message.hex()}
            status, answer = await self._request("POST", SIGN + key, body)
            if status == 404:  # the key was removed after it was listed
                self._key = ""
                raise self._fault(
                    f"it has no key of {self._address_hex} any more", _MISSING_KEY_REMEDY
                )
            if status != 200:
                raise self._refusal(status, answer)
            signature = _canonical_signature(answer)
            if signer_of(keccak(message), signature) != self.address:
                raise self._fault(
                    f"its signature is not that of {self._address_hex}",
                    "it must sign the keccak hash of the data, as web3signer does in eth1 mode",
                )
        self._signatures.succeed()
        return signature

    async def _find_key(self) -> str:
        """Return the service's identifier for the key."""
        with self._recording_errors():
            status, answer = await self._request("GET", KEYS)
            if status in (401, 403):
                raise self._refusal(status, answer)
            names = _key_ids(answer) if status == 200 else None
            if names is None:
                raise self._fault(
                    "the service is not web3signer in eth1 mode",
                    "correct url in [signer] of keeper.toml, or start it as `web3signer … eth1 …`",
                )
            if self.address not in names:
                others = ", ".join(f"0x{name.hex()}" for name in list(names)[:_MAX_LISTED_ACCOUNTS])
                listed = f"it lists {others or 'no keys'}"
                raise self._fault(
                    f"it has no key of {self._address_hex} ({listed})", _MISSING_KEY_REMEDY
                )
        self._key = names[self.address]
        return self._key

    async def _request(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        """Return the status and body of the response."""
        try:
            # A second signature of the same message does no harm.
            response = await self._remote.request(method, path, json=body, repeatable=True)
        except RemoteFault as fault:
            cause = f"it does not answer: {fault.detail}"
            remedy = "start it, or correct url in [signer] of keeper.toml"
            if fault.failure in (Failure.UNANSWERED, Failure.PAUSED):
                cause, remedy = fault.detail, "look at its load, and at the KMS or vault behind it"
            if self._remote.url.scheme == "https":  # a refused certificate can look like either
                remedy += "; also check certificate and authority in [signer]"
            raise self._fault(cause, remedy) from None
        return response.status, response.body

    @property
    def _address_hex(self) -> str:
        return "0x" + self.address.hex()

    @contextmanager
    def _recording_errors(self) -> Iterator[None]:
        """Record the cause of a signing failure."""
        try:
            yield
        except NotSigned as fault:
            self._signatures.fail(f"{fault.culprit}: {fault.detail}")
            raise

    def _fault(self, cause: str, remedy: str) -> NotSigned:
        return NotSigned(self._remote.name, cause, remedy)

    def _refusal(self, status: int, answer: bytes) -> NotSigned:
        message = printable(
            self._remote.url.redact(answer.decode("utf-8", "replace").strip())[:_MAX_ERROR_CHARS]
        )
        remedy = "see the signer's log"
        if "Host not authorized" in message:
            remedy = f"start web3signer with --http-host-allowlist={self._remote.url.host}"
        elif status in (401, 403):  # web3signer itself has no credentials, but a proxy may
            remedy = "add its credentials to url: https://HOST#Authorization=Bearer KEY"
        return self._fault(
            f"it refuses with status {status}{': ' if message else ''}{message}", remedy
        )


def _key_ids(answer: bytes) -> dict[bytes, str] | None:
    """Return key identifiers by address, or None if the response is not a list of keys."""
    try:
        raws = [bytes.fromhex(name.removeprefix("0x"))[-64:] for name in json.loads(answer)]
    except ValueError, TypeError, AttributeError:
        return None
    return {keccak(raw)[12:]: "0x" + raw.hex() for raw in raws}


def _canonical_signature(answer: bytes) -> bytes:
    """Return canonical r ‖ s ‖ v, or empty bytes. A KMS may return a high s, or v as 0 or 1."""
    try:
        raw = read_bytes(answer.decode().strip().strip('"'), 65)
    except ValueError:
        return b""
    s, odd = int.from_bytes(raw[32:64], "big"), raw[64] % 27
    if 2 * s > CURVE_ORDER:
        s, odd = CURVE_ORDER - s, 1 - odd
    return raw[:32] + s.to_bytes(32, "big") + bytes([27 + (odd & 1)])
