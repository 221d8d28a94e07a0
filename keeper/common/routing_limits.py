"""The operator's limits on a routing policy, which a node and a backtest both apply. Pure."""

from typing import Annotated, NamedTuple

import msgspec

from keeper.common.sections import Section, about

MAX_SHIPMENTS_PER_WINDOW = 256
"""Shipments per window, whatever their outcome. This bounds the stored history."""
_USD = 10**6


class RoutingLimits(Section, frozen=True):
    """Limits on the transfers that a routing policy makes with your funds."""

    transfer_usd: Annotated[int, about("Maximum value of one transfer.", ge=1)] = 10_000
    window_usd: Annotated[
        int, about("Maximum total value of the transfers in one window.", ge=1)
    ] = 50_000
    window_s: Annotated[
        int, msgspec.Meta(ge=1, le=7 * 86_400, description="Length of that window.")
    ] = 3_600
    exposure_usd: Annotated[
        int, about("Maximum value in flight on bridges that share their signers.", ge=1)
    ] = 50_000
    transfers: Annotated[
        int, about("Maximum concurrent transfers. Each costs two reads per poll.", ge=1, le=64)
    ] = 4
    deadline_s: Annotated[
        int, about("Maximum 95th-percentile latency of a bridge route.", ge=1)
    ] = 3_600
    cost_ppm: Annotated[
        int,
        about(
            "Maximum cost of a transfer in ppm of its value: bridge fee, native fee and gas.", ge=1
        ),
    ] = 3_000
    coin_wei: Annotated[
        int, about("Maximum native-token fee that a bridge may charge, excluding gas.", ge=0)
    ] = 10**16
    late_after: Annotated[
        int, about("A transfer is late after this many times its route's p95 latency.", ge=1)
    ] = 4


class LimitUse(NamedTuple):
    """The use of the limits by earlier transfers."""

    open_transfers: int
    tried: int
    """The transfers within the window, whatever their outcome."""
    recent: int
    """The µUSD sent within the window."""
    exposure: int
    """The µUSD in flight that depend on the lane's verifier."""


class SendingRoom(NamedTuple):
    """The µUSD that one more transfer may be worth, and the limit that binds."""

    value: int
    setting: str
    text: str


def sending_room(limits: RoutingLimits, use: LimitUse) -> SendingRoom:
    """Return the room for one more transfer."""
    if use.open_transfers >= limits.transfers:
        text = f"{limits.transfers} transfers are under way, which is the limit"
        return SendingRoom(0, "transfers", text)
    if use.tried >= MAX_SHIPMENTS_PER_WINDOW:
        text = f"{use.tried} transfers were tried within {limits.window_s} s"
        return SendingRoom(0, "window_s", text)
    window = f"{limits.window_usd} USD in {limits.window_s} s"
    verifier = f"{limits.exposure_usd} USD behind one verifier"
    value, text, setting = min(
        (limits.transfer_usd * _USD, f"{limits.transfer_usd} USD a transfer", "transfer_usd"),
        (limits.window_usd * _USD - use.recent, window, "window_usd"),
        (limits.exposure_usd * _USD - use.exposure, verifier, "exposure_usd"),
    )
    return SendingRoom(max(value, 0), setting, text)
