"""Addresses of endpoints: what is dialled, what is sent along, and what may be shown.

    https://user:password@rpc.example:8545/v3/KEY?k=KEY#Authorization=Bearer KEY
    └── shown ─────────────────── host and port only ─┘ └ sent as headers, joined by & ┘

Providers take their key in the path, in the query, as a password or in a header. None of these may
reach a log, an error or a status page, nor what a provider's own error text repeats of them.
"""

import base64
import re
from dataclasses import dataclass
from urllib.parse import parse_qsl, unquote, urlsplit

from keeper.common.errors import ConfigError

_PORTS = {"http": 80, "https": 443, "ws": 80, "wss": 443}
_SECRET_LENGTH = 8
"""Shorter parts of a path are words such as `v3` or `eth`."""
_HEADER = re.compile(r"[A-Za-z0-9-]+")
_HIDDEN = "…"
AGENT = ("User-Agent", "flowkeeper")
"""Gateways before public endpoints refuse whoever does not say what it is."""


@dataclass(frozen=True, slots=True, repr=False)
class EndpointUrl:
    """One endpoint.

    Args:
        scheme: http, https, ws or wss.
        host, port: where to connect.
        netloc: host and port as the address spells them.
        target: path and query.
        headers: sent with every request.
        secrets: parts that nobody may see.
    """

    scheme: str
    host: str
    port: int
    netloc: str
    target: str
    headers: tuple[tuple[str, str], ...]
    secrets: tuple[str, ...]

    @property
    def name(self) -> str:
        """The address without anything that may be a key: fit for a log line."""
        return f"{self.scheme}://{self.host}:{self.port}"

    def hide(self, text: str) -> str:
        """Return a text of the endpoint without the keys it repeats."""
        for secret in self.secrets:
            text = text.replace(secret, _HIDDEN)
        return text

    def __repr__(self) -> str:
        return f"Address({self.name})"


def cleaned(url: str) -> str:
    """Return an address without the blanks and quotes that come along when it is copied."""
    return url.strip().strip("\"'").strip()


def shown(url: str) -> str:
    """Return what may be shown of any address, a socket's path included."""
    scheme, _, rest = cleaned(url).partition("://")
    return f"{scheme}://{re.split('[/?#]', rest.split('@')[-1])[0]}" if rest else scheme


def parse(url: str, schemes: tuple[str, ...] = tuple(_PORTS)) -> EndpointUrl:
    """Read an address.

    Raises:
        ConfigError: it has another scheme, no host, an impossible port, or a header without value.
    """
    url = cleaned(url)
    kinds = f"{schemes[0]}(s)"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as error:
        raise ConfigError(f"cannot read an endpoint's address: {error}", where=shown(url)) from None
    if parts.scheme not in schemes or not parts.hostname:
        raise ConfigError(
            f"endpoint must be {'an' if kinds[0] == 'h' else 'a'} {kinds} URL", where=shown(url)
        )
    headers = [_header(pair, url) for pair in parts.fragment.split("&") if pair]
    secrets = [value.removeprefix("Bearer ") for _, value in headers]
    secrets += [part for part in parts.path.split("/") if len(part) >= _SECRET_LENGTH]
    secrets += [value for _, value in parse_qsl(parts.query)]
    if parts.username:
        password = unquote(parts.password or "")
        pair = f"{unquote(parts.username)}:{password}"
        headers.append(("Authorization", f"Basic {base64.b64encode(pair.encode()).decode()}"))
        secrets += [password, unquote(parts.username) if not password else ""]
    if all(name.lower() != AGENT[0].lower() for name, _ in headers):
        headers.append(AGENT)
    return EndpointUrl(
        parts.scheme,
        parts.hostname,
        port or _PORTS[parts.scheme],
        parts.netloc.rpartition("@")[2],
        (parts.path or "/") + (f"?{parts.query}" if parts.query else ""),
        tuple(headers),
        tuple(sorted({secret for secret in secrets if secret}, key=len, reverse=True)),
    )


def _header(pair: str, url: str) -> tuple[str, str]:
    name, _, value = (unquote(part).strip() for part in pair.partition("="))
    if not _HEADER.fullmatch(name) or not value or not value.isascii() or not value.isprintable():
        raise ConfigError(
            "what follows # must be headers",
            where=shown(url),
            remedy="for instance #Authorization=Bearer KEY",
        )
    return name, value
