"""Declare every setting of `keeper.toml` with its type, range, default and description.

    here ─▶ config.load       validation
         ─▶ template          the commented file that `keeper init` writes
         ─▶ reference         docs/reference/configuration.md

To add a setting, add a field here. The first line of a section's docstring is its comment in the
template. Venues, bridges and policies declare their own settings.
"""

import re
from typing import Annotated, Self

import msgspec

from keeper.common.endpoint_url import redact_url
from keeper.common.hex_input import read_bytes
from keeper.common.routing_limits import RoutingLimits as RoutingLimits
from keeper.common.sections import Section as Section
from keeper.common.sections import about

MODES = ("off", "shadow", "dry", "live")
SENDER_ROLES = ("urgent", "settlement", "housekeeping")
"""A keeper sends from three accounts, so that a stuck nonce in one does not delay the others."""
POLICY_KINDS = ("liquidation", "deleverage", "filling", "routing", "hedging", "protection")
"""Kinds of policies that a node runs; other kinds can only be checked and backtested."""
BOOK_EXCHANGES = ("coinbase", "kraken", "bitstamp", "crypto.com")
MIN_BOOKS = 3
"""With fewer books, one wrong exchange would decide a member's price."""


def is_url(url: str, schemes: str = "https?") -> bool:
    """Return whether a text is a URL. Spaces are allowed only in the headers after #."""
    return bool(re.fullmatch(rf"({schemes})://[^\s\"'`/#]+[^\s\"'`#]*(#[^\"'`\n]+)?", url))


class Hex(bytes):
    """Fixed-length bytes that are written in hex."""

    length = 0

    @classmethod
    def parse(cls, text: object) -> Self:
        """Parse hex text.

        Raises:
            ValueError: the text is not hex of this length.
        """
        return cls(read_bytes(text, cls.length))


class Root(Hex):
    """A block root or another hash."""

    length = 32


class Version(Hex):
    """The version of a fork."""

    length = 4


class Address(Hex):
    """An EVM address."""

    length = 20

    @classmethod
    def parse(cls, text: object) -> Self:
        """Parse an address.

        Raises:
            ValueError: the address is malformed or has a wrong ERC-55 checksum.
        """
        from eth_utils.address import is_checksum_address, is_checksum_formatted_address

        address, stripped = super().parse(text), str(text).strip()
        if is_checksum_formatted_address(stripped) and not is_checksum_address(stripped):
            raise ValueError(f"{stripped} has a typo: its ERC-55 checksum is wrong")
        return address


class NodeSection(Section, frozen=True):
    """The node's execution mode and the password of its keys."""

    mode: Annotated[
        str,
        about(
            "off (read chains), shadow (decide locally, and send only the guard's rescues of "
            "loans and under signed orders), dry (simulate, send nothing) or live."
        ),
    ]
    password_file: Annotated[
        str,
        about(
            "A private file whose first line is the password of the keys. Without it, "
            "the keeper uses $KEEPER_PASSWORD or prompts at the terminal."
        ),
    ] = ""
    full_history: Annotated[
        bool,
        about(
            "Build the index of a network's chains from all logs since the deployment, "
            "and take no table from peers. The endpoints must keep those logs."
        ),
    ] = False

    def __post_init__(self) -> None:
        if self.mode not in MODES:
            raise ValueError(f"{self.mode!r} is not one of {', '.join(MODES)}")


class P2p(Section, frozen=True):
    """Peer-to-peer networking."""

    listen: Annotated[
        str,
        about(
            "The multiaddress to listen on. On the internet, peers need a public "
            "address. Leave it empty for a standalone keeper."
        ),
    ] = ""
    bootstrap: Annotated[
        tuple[str, ...], about("Bootstrap peers. The keeper discovers the others, and stores them.")
    ] = ()
    announce: Annotated[
        tuple[str, ...],
        about(
            "The addresses to advertise if they differ from listen, as behind a "
            'router or in a container, like "/ip4/203.0.113.7/tcp/4001" or "/dns4/NAME/tcp/4001".'
        ),
    ] = ()

    def __post_init__(self) -> None:
        """Remove the spaces and line ends that pasting leaves around an address."""
        msgspec.structs.force_setattr(self, "listen", self.listen.strip())
        for key in ("bootstrap", "announce"):
            msgspec.structs.force_setattr(self, key, tuple(map(str.strip, getattr(self, key))))


class Http(Section, frozen=True):
    """The HTTP server for the dashboard, health checks, metrics and status."""

    port: Annotated[int, about("TCP port.", ge=1, le=65_535)]
    host: Annotated[str, about("Keep this on loopback unless a reverse proxy protects it.")] = (
        "127.0.0.1"
    )
    names: Annotated[
        tuple[str, ...],
        about(
            "Additional host names to accept, such as that of a reverse proxy. "
            "IP addresses and localhost are always accepted."
        ),
    ] = ()


class ChainSection(Section, frozen=True):
    """The RPC endpoints and native token of one chain."""

    rpc: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            min_length=1,
            description="RPC endpoints, the preferred one first. With three different providers, "
            "two can outvote a faulty one.",
        ),
    ]
    coin: Annotated[str, about("The market that prices the chain's native token.")] = "ETH-USD"
    send: Annotated[
        tuple[str, ...],
        about(
            "Private relays that receive transactions instead of rpc and keep them "
            "out of the public mempool until they are mined."
        ),
    ] = ()
    usd_per_million_calls: Annotated[
        int,
        about(
            "What the provider charges. The dashboard of a network member counts "
            "its calls at this price; 0 leaves them out.",
            ge=0,
        ),
    ] = 0

    def __post_init__(self) -> None:
        for url in (*self.rpc, *self.send):
            if not is_url(url, "https?|wss?") and not re.fullmatch(r"[^\s\"'`:]+", url):
                raise ValueError(
                    f"{redact_url(url)!r} is not a URL: write http://, https://, ws:// or wss:// "
                    "and a host, without spaces or quotes, or the path of a socket"
                )


class LightClientConfig(Section, frozen=True):
    """A light client that verifies finalized blocks instead of trusting RPC endpoints."""

    beacon: Annotated[str, about("URL of a beacon node that serves light client data as SSZ.")]
    trusted_root: Annotated[
        Root, about("Root of a recent finalized beacon block, from a trusted source.")
    ]
    genesis_time: Annotated[int, about("Unix seconds of slot 0.", ge=0)]
    genesis_validators_root: Annotated[Root, about("Identifies the beacon chain.")]
    forks: Annotated[
        dict[int, Version],
        msgspec.Meta(
            min_length=1, description="Fork versions by first epoch, from the Electra fork on."
        ),
    ]
    seconds_per_slot: Annotated[int, about("Seconds in a slot.", ge=1)] = 12
    slots_per_epoch: Annotated[int, about("Slots in an epoch.", ge=1)] = 32
    epochs_per_period: Annotated[int, about("Epochs in a sync committee period.", ge=1)] = 256
    gloas_epoch: Annotated[
        int,
        about(
            "The first epoch of the Gloas fork; it must be a key of `forks`. "
            "-1 means that the fork is not scheduled.",
            ge=-1,
        ),
    ] = -1

    def __post_init__(self) -> None:
        if self.gloas_epoch >= 0 and self.gloas_epoch not in self.forks:
            raise ValueError(f"add the fork version of gloas_epoch {self.gloas_epoch} to forks")


class Notify(Section, frozen=True):
    """Notifications when an alert starts and ends. Test them with `keeper notify test`."""

    urls: Annotated[
        tuple[str, ...],
        about(
            "Receivers as Apprise URLs, such as tgram://TOKEN/CHAT, mailto://… or "
            "json://HOST. They contain secrets, so keep this file private."
        ),
    ] = ()
    least: Annotated[
        str, about("Minimum severity to send: soon (warnings too) or act (urgent only).")
    ] = "soon"
    heartbeat: Annotated[
        str,
        about(
            "A URL that the keeper requests every minute while it is ready and can "
            "guard its accounts. Let a monitoring service alert you when the requests stop."
        ),
    ] = ""

    def __post_init__(self) -> None:
        if self.least not in ("soon", "act"):
            raise ValueError(f"{self.least!r} is not soon or act")
        if self.heartbeat and not self.heartbeat.startswith(("http://", "https://")):
            raise ValueError("heartbeat must be an http:// or https:// URL")


class SignerSection(Section, frozen=True):
    """A remote signer: web3signer, backed by a KMS or a key vault."""

    url: Annotated[
        str,
        about(
            "The URL of web3signer in eth1 mode. It may contain a password or a "
            "header: https://HOST#Authorization=Bearer KEY."
        ),
    ] = ""
    accounts: Annotated[
        dict[str, Address],
        about(
            "The addresses that it signs for, by role: urgent (liquidations), "
            "settlement (the guard, orders, bridging) or housekeeping (unused), "
            'like { settlement = "0x…" }. In a network, urgent must be local: it '
            "signs votes too."
        ),
    ] = msgspec.field(default_factory=dict)
    certificate: Annotated[
        str,
        about(
            "A PEM file with the keeper's client certificate and its key, by which "
            "web3signer authenticates it. A relative path begins in the home."
        ),
    ] = ""
    authority: Annotated[
        str,
        about(
            "A PEM file with the signer's certificate, or that of its issuer, if the "
            "system does not trust it."
        ),
    ] = ""

    def __post_init__(self) -> None:
        if (self.certificate or self.authority) and not self.url.startswith("https://"):
            raise ValueError("a certificate needs a signer URL that begins with https://")
        unknown = set(self.accounts) - set(SENDER_ROLES)
        if unknown:
            raise ValueError(f"{min(unknown)!r} is not one of {', '.join(SENDER_ROLES)}")
        if (self.accounts or self.url) and not is_url(self.url):
            raise ValueError(
                f"{redact_url(self.url)!r} is not a signer URL:"
                " write http:// or https:// and a host"
            )


class GuardSection(Section, frozen=True):
    """Protection orders that other people have published on chain."""

    serve_published: Annotated[
        bool,
        about(
            "Execute published orders for loans at the venues in this file, when "
            "their fee covers the gas. They never use the keeper's own tokens."
        ),
    ] = False
    max_published: Annotated[
        int,
        about(
            "The most published orders to serve on one chain; those that can repay the "
            "most are chosen.",
            ge=1,
            le=200,
        ),
    ] = 50


class Quotes(Section, frozen=True):
    """The exchanges from whose order books a member prices traders' orders."""

    exchanges: Annotated[
        tuple[str, ...],
        about(
            "Three or four of coinbase, kraken, bitstamp and crypto.com. Their terms "
            "restrict commercial use, so name only those that you may use. Without any, this "
            "member votes for the feed's price."
        ),
    ] = ()
    urls: Annotated[
        dict[str, str],
        about('WebSocket addresses that replace the exchanges\' own, like { kraken = "wss://…" }.'),
    ] = msgspec.field(default_factory=dict)

    def __post_init__(self) -> None:
        names = tuple(dict.fromkeys(name.strip().lower() for name in self.exchanges))
        msgspec.structs.force_setattr(self, "exchanges", names)
        if unknown := {*names, *self.urls} - set(BOOK_EXCHANGES):
            raise ValueError(f"{min(unknown)!r} is not one of {', '.join(BOOK_EXCHANGES)}")
        if 0 < len(names) < MIN_BOOKS:
            raise ValueError(f"a price needs {MIN_BOOKS} books: name as many exchanges, or none")
        for url in self.urls.values():
            if not is_url(url, "wss?"):
                raise ValueError(f"{redact_url(url)!r} is not a ws:// or wss:// URL")


class FillingLimits(Section, frozen=True):
    """Limits on the deliveries that a filling policy makes with your funds."""

    early_exposure_usd: Annotated[
        int,
        about(
            "Maximum value delivered for orders that are not final. A reorg can cost"
            " all of it. With 0, the policy sees only final orders.",
            ge=0,
            le=10**9,
        ),
    ] = 0
