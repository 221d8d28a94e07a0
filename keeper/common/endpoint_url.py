"""Parse an endpoint's URL, and keep its secret parts out of every message.

    https://user:password@rpc.example:8545/v3/KEY?k=KEY#Authorization=Bearer KEY

Providers take an API key in the path, in the query, as a password or in a header. Headers are
written after `#` and joined by `&`. Only the scheme, host and port are ever displayed, and only if
the URL is unambiguous about them. `EndpointUrl.redact` removes secrets that a server's error
repeats.
"""

import base64
import re
from dataclasses import dataclass
from urllib.parse import quote, unquote, unquote_plus, urlsplit

from keeper.common.errors import ConfigError
from keeper.common.text import printable

_PORTS = {"http": 80, "https": 443, "ws": 80, "wss": 443}
_SECRET_LENGTH = 8
"""Shorter parts of a path are words such as `v3` or `eth`."""
_HEADER = re.compile(r"[A-Za-z0-9-]+")
_FRAMING = "content-length", "transfer-encoding"
_UNESCAPED = "!$%&'()*+,/:;=?@[\\]^`{|}"
"""These stay in a target as they are, because an exchange's signature covers its exact query."""
_HIDDEN = "…"
_AUTHORITY = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[\w.-]+)(:\d{1,5})?")
_SOCKET_PATH = re.compile(r"(ipc://|\.{0,2}/(?!/)|~/)[^?#@]*|[\w./-]+\.(ipc|sock)")
USER_AGENT = ("User-Agent", "flowkeeper")
"""The gateways of public endpoints refuse requests without a user agent."""


@dataclass(frozen=True, slots=True, repr=False)
class EndpointUrl:
    """One endpoint.

    Args:
        scheme: http, https, ws or wss.
        host, port: where to connect.
        netloc: host and port as the URL spells them.
        target: path and query.
        headers: sent with every request.
        secrets: every form in which a secret part is written or sent, longest first.
        name: the scheme, host and port, safe to display.
    """

    scheme: str
    host: str
    port: int
    netloc: str
    target: str
    headers: tuple[tuple[str, str], ...]
    secrets: tuple[str, ...]
    name: str

    def redact(self, text: str) -> str:
        """Return a text from the endpoint with the secrets replaced."""
        for secret in self.secrets:
            text = text.replace(secret, _HIDDEN)
        return text

    def __repr__(self) -> str:
        return f"EndpointUrl({self.name})"


def strip_url(url: str) -> str:
    """Strip the whitespace and quotes that often surround a pasted URL."""
    return url.strip().strip("\"'").strip()


def escape_target(target: str) -> str:
    """Return a path with its query as a request line can carry it."""
    return quote(target, _UNESCAPED, errors="surrogateescape")


def redact_url(url: str) -> str:
    """Return the part of any URL or socket path that is safe to display, however malformed."""
    url = strip_url(url)
    if _SOCKET_PATH.fullmatch(url):
        return printable(url)
    scheme = re.match(r"[A-Za-z]{1,8}://", url)
    prefix = scheme[0] if scheme else ""
    authority, *after = re.split(r"[/?#\\]", url.removeprefix(prefix), maxsplit=1)
    host = authority.rpartition("@")[2]
    # A later @ may end a password that contains a slash, and a bare word may be a key.
    ambiguous = "@" in "".join(after) or not (scheme or re.search(r"[.:]|^localhost$", host))
    return prefix + (host if _AUTHORITY.fullmatch(host) and not ambiguous else _HIDDEN)


def parse(url: str, schemes: tuple[str, ...] = tuple(_PORTS)) -> EndpointUrl:
    """Parse a URL.

    Raises:
        ConfigError: it has another scheme, no host, an impossible port, or a header without value.
    """
    url = strip_url(url)
    kinds = f"{schemes[0]}(s)"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:  # its message would quote a part of the URL
        raise ConfigError(
            "the endpoint's URL has an invalid host or port",
            where=redact_url(url),
            remedy="in a password, write / as %2F, ? as %3F and # as %23",
        ) from None
    if parts.scheme not in schemes or not parts.hostname:
        raise ConfigError(
            f"endpoint must be {'an' if kinds[0] == 'h' else 'a'} {kinds} URL",
            where=redact_url(url),
        )
    headers = [_header(pair, url) for pair in parts.fragment.split("&") if pair]
    secrets = [part for part in parts.path.split("/") if len(part) >= _SECRET_LENGTH]
    secrets += [pair.split("=", 1)[-1] for pair in parts.query.split("&")]
    if parts.username or parts.password:
        user, password = parts.username or "", parts.password or ""
        pair = f"{unquote(user)}:{unquote(password)}"
        headers.append(("Authorization", f"Basic {base64.b64encode(pair.encode()).decode()}"))
        secrets += [password, user if len(user) >= _SECRET_LENGTH or not password else ""]
    secrets += [value.split(" ", 1)[-1] for _, value in headers]  # without "Bearer" or "Basic"
    forms = {form for secret in secrets for form in _secret_spellings(secret) if form}
    port = port or _PORTS[parts.scheme]
    name = redact_url(url)
    if not name.endswith(_HIDDEN):
        name = f"{parts.scheme}://{parts.hostname}:{port}"
    if all(name.lower() != USER_AGENT[0].lower() for name, _ in headers):
        headers.append(USER_AGENT)
    return EndpointUrl(
        parts.scheme,
        parts.hostname,
        port,
        parts.netloc.rpartition("@")[2],
        escape_target((parts.path or "/") + (f"?{parts.query}" if parts.query else "")),
        tuple(headers),
        tuple(sorted(forms, key=len, reverse=True)),
        name,
    )


def _secret_spellings(secret: str) -> tuple[str, ...]:
    """Return the spellings in which a server may repeat a secret."""
    decoded = unquote(secret)
    unpadded = secret.rstrip("=") if len(secret) >= _SECRET_LENGTH else secret
    return (
        secret,
        decoded,
        unquote_plus(secret),
        quote(decoded, safe=""),
        escape_target(secret),
        unpadded,
    )


def _header(pair: str, url: str) -> tuple[str, str]:
    name, _, value = (unquote(part).strip() for part in pair.partition("="))
    if not _HEADER.fullmatch(name) or not value or not value.isascii() or not value.isprintable():
        raise ConfigError(
            "the text after # must be NAME=VALUE headers",
            where=redact_url(url),
            remedy="for instance #Authorization=Bearer KEY",
        )
    if name.lower() in _FRAMING:
        raise ConfigError(
            f"the keeper sets the header {name} itself",
            where=redact_url(url),
            remedy="remove it from the text after #",
        )
    return name, value
