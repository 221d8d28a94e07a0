"""Every setting of `keeper.toml`, declared once: its type, range, default and what it does.

    here ─▶ config.load       what a file may say
         ─▶ template          the commented file that `keeper init` writes
         ─▶ reference         docs/reference/configuration.md

To add a setting, add a field here. The first line of a section's docstring is its comment in the
template. What a venue, a bridge or a policy lets you set is declared there.
"""

import re
from typing import Annotated, Self

import msgspec

from keeper.common.endpoint_url import shown
from keeper.common.hex_input import read_bytes

MODES = ("off", "shadow", "dry", "live")
LANES = ("urgent", "settlement", "housekeeping")
KINDS = ("liquidation", "deleverage", "filling", "routing", "hedging")
"""Kinds of policies that a node runs; the others can be written, checked and backtested only."""


def is_url(url: str, schemes: str = "https?") -> bool:
    """Return whether a text is an address; blanks may stand only in the headers that follow #."""
    return bool(re.fullmatch(rf"({schemes})://[^\s\"'`/#]+[^\s\"'`#]*(#[^\"'`\n]+)?", url))


class Hex(bytes):
    """Bytes that a file writes in hex, of a fixed length."""

    length = 0

    @classmethod
    def parse(cls, text: object) -> Self:
        """Return the bytes of a text.

        Raises:
            ValueError: it is no hex of this length.
        """
        return cls(read_bytes(text, cls.length))


class Root(Hex):
    """A block root or another hash."""

    length = 32


class Version(Hex):
    """The version of a fork."""

    length = 4


class Address(Hex):
    """An account."""

    length = 20

    @classmethod
    def parse(cls, text: object) -> Self:
        """Return the address that a text names.

        Raises:
            ValueError: it is none, or its mixed case betrays a typo (ERC-55).
        """
        from eth_utils.address import is_checksum_address, is_checksum_formatted_address

        found, plain = super().parse(text), str(text).strip()
        if is_checksum_formatted_address(plain) and not is_checksum_address(plain):
            raise ValueError(f"{plain} has a typo: its capital letters do not fit its digits")
        return found


class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A section of the file."""


class NodeSection(Section, frozen=True):
    """What this node may do, and what opens its keys."""

    mode: Annotated[
        str,
        msgspec.Meta(
            description="off (follow only), shadow (decide, tell nobody), dry (bid and simulate, "
            "send nothing) or live."
        ),
    ]
    password_file: Annotated[
        str,
        msgspec.Meta(
            description="File whose first line opens the keys; only you may read it. Without one, "
            "KEEPER_PASSWORD of the environment does, or you are asked at the terminal."
        ),
    ] = ""

    def __post_init__(self) -> None:
        if self.mode not in MODES:
            raise ValueError(f"{self.mode!r} is not one of {', '.join(MODES)}")


class P2p(Section, frozen=True):
    """How this node and other keepers reach each other."""

    listen: Annotated[
        str,
        msgspec.Meta(
            description="Where other keepers reach this node. On the internet only a public "
            "address is of use. A keeper without a network has none."
        ),
    ] = ""
    bootstrap: Annotated[
        tuple[str, ...],
        msgspec.Meta(description="Keepers to start from; one is enough, the rest is learned."),
    ] = ()
    announce: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="Where others reach this node if that is not where it listens: behind a "
            'router or in a container, like "/ip4/203.0.113.7/tcp/4001" or "/dns4/NAME/tcp/4001".'
        ),
    ] = ()


class Http(Section, frozen=True):
    """Where the keeper's page is served, and health, metrics and status beside it."""

    port: Annotated[int, msgspec.Meta(ge=1, le=65_535, description="TCP port.")]
    host: Annotated[
        str, msgspec.Meta(description="Keep it on loopback, unless a proxy stands before it.")
    ] = "127.0.0.1"
    names: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="Host names by which browsers reach it, behind a proxy for instance. "
            "Addresses and localhost need none."
        ),
    ] = ()


class ChainSection(Section, frozen=True):
    """How one chain is read and written to."""

    rpc: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            min_length=1,
            description="Endpoints, the preferred one first. Three of different providers let "
            "two outvote a third that lies.",
        ),
    ]
    coin: Annotated[
        str, msgspec.Meta(description="Market whose price is that of the chain's own coin.")
    ] = "ETH-USD"
    send: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="Where transactions go instead of to rpc: private relays, which keep them "
            "out of public view until they are mined."
        ),
    ] = ()

    def __post_init__(self) -> None:
        for url in (*self.rpc, *self.send):
            if not is_url(url, "https?|wss?") and not re.fullmatch(r"[^\s\"'`:]+", url):
                raise ValueError(
                    f"{shown(url)!r} is no address: write http://, https://, ws:// or wss:// "
                    "and a host, without blanks or quotes, or the path of a socket"
                )


class LightClientConfig(Section, frozen=True):
    """Proves a chain's final blocks by its own consensus instead of asking endpoints."""

    beacon: Annotated[
        str, msgspec.Meta(description="Address of a beacon node that serves light clients as SSZ.")
    ]
    trusted_root: Annotated[
        Root,
        msgspec.Meta(description="Root of a recent final beacon block, from somebody you trust."),
    ]
    genesis_time: Annotated[int, msgspec.Meta(ge=0, description="Unix seconds of slot 0.")]
    genesis_validators_root: Annotated[Root, msgspec.Meta(description="Names the beacon chain.")]
    forks: Annotated[
        dict[int, Version],
        msgspec.Meta(min_length=1, description="Version by first epoch, from Electra on."),
    ]
    seconds_per_slot: Annotated[int, msgspec.Meta(ge=1, description="Length of a slot.")] = 12
    slots_per_epoch: Annotated[int, msgspec.Meta(ge=1, description="Length of an epoch.")] = 32
    epochs_per_period: Annotated[
        int, msgspec.Meta(ge=1, description="How long one sync committee serves.")
    ] = 256
    gloas_epoch: Annotated[
        int,
        msgspec.Meta(
            ge=-1,
            description="The first epoch of Gloas, which must also be a key of `forks`. "
            "-1 means that the fork is not scheduled.",
        ),
    ] = -1

    def __post_init__(self) -> None:
        if self.gloas_epoch >= 0 and self.gloas_epoch not in self.forks:
            raise ValueError(f"add the fork version of gloas_epoch {self.gloas_epoch} to forks")


class Notify(Section, frozen=True):
    """Who is told when something is wrong, and when it is over; try it: keeper notify test."""

    urls: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="Receivers as apprise writes them, like tgram://TOKEN/CHAT, mailto://… or "
            "json://HOST. Keep this file to yourself: they hold secrets."
        ),
    ] = ()
    least: Annotated[
        str,
        msgspec.Meta(description="What is worth a message: soon (what needs a look), or only act."),
    ] = "soon"
    heartbeat: Annotated[
        str,
        msgspec.Meta(
            description="A URL that the keeper requests every minute while it runs and can read "
            "all guarded accounts. Let a monitoring service alert you when the requests stop."
        ),
    ] = ""

    def __post_init__(self) -> None:
        if self.least not in ("soon", "act"):
            raise ValueError(f"{self.least!r} is not soon or act")
        if self.heartbeat and not self.heartbeat.startswith(("http://", "https://")):
            raise ValueError("heartbeat must be an http:// or https:// URL")


class SignerSection(Section, frozen=True):
    """Accounts whose keys are elsewhere: with web3signer, and the KMS or vault behind it."""

    url: Annotated[
        str,
        msgspec.Meta(
            description="Where web3signer answers in mode eth1. A password may stand in it, or a "
            "header: https://HOST#Authorization=Bearer KEY."
        ),
    ] = ""
    accounts: Annotated[
        dict[str, Address],
        msgspec.Meta(
            description="Addresses that it signs for, by what they send: urgent, settlement, "
            'housekeeping, like { settlement = "0x…" }. In a network urgent stays here: that key '
            "signs votes too."
        ),
    ] = msgspec.field(default_factory=dict)

    def __post_init__(self) -> None:
        strange = set(self.accounts) - set(LANES)
        if strange:
            raise ValueError(f"{min(strange)!r} is not one of {', '.join(LANES)}")
        if (self.accounts or self.url) and not is_url(self.url):
            raise ValueError(
                f"{shown(self.url)!r} is no address of a signer: write http:// or https:// and a "
                "host"
            )


class RoutingLimits(Section, frozen=True):
    """Limits of what a policy of kind routing does with your own funds."""

    transfer_usd: Annotated[
        int, msgspec.Meta(ge=1, description="Most that one transfer carries.")
    ] = 10_000
    window_usd: Annotated[
        int, msgspec.Meta(ge=1, description="Most that all transfers of a window carry.")
    ] = 50_000
    window_s: Annotated[
        int, msgspec.Meta(ge=1, le=7 * 86_400, description="Length of that window.")
    ] = 3_600
    exposure_usd: Annotated[
        int, msgspec.Meta(ge=1, description="Most in flight that one verifier could lose.")
    ] = 50_000
    transfers: Annotated[
        int,
        msgspec.Meta(
            ge=1, le=64, description="Most under way at once: each costs two reads a look."
        ),
    ] = 4
    deadline_s: Annotated[
        int, msgspec.Meta(ge=1, description="Slowest lane to use: its 95th percentile.")
    ] = 3_600
    cost_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=1,
            description="Most that a transfer costs, in millionths of what it carries: fee, coin "
            "and gas.",
        ),
    ] = 3_000
    coin_wei: Annotated[
        int,
        msgspec.Meta(
            ge=0, description="Most native coin that a bridge may ask for a transfer, besides gas."
        ),
    ] = 10**16
    late_after: Annotated[
        int,
        msgspec.Meta(
            ge=1, description="Multiples of the 95th percentile after which a transfer is late."
        ),
    ] = 4
