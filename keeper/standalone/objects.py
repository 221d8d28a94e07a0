"""The objects of /status on a standalone keeper."""

from keeper.common.json_object import ApiObject, Json
from keeper.node.api.objects import ServiceRows


class StandaloneChain(ApiObject, rename={"error": "trouble"}):
    """A chain that a standalone keeper reads."""

    head: int | None  # the newest block's number
    final: int | None  # the newest final block's number
    age_s: int | None  # the age of the newest block
    error: str  # why the chain cannot be followed
    warnings: list[str]  # problems with its endpoints
    calls_a_day: int  # the rate of RPC calls


class StandaloneStatus(ApiObject, rename={"senders": "lanes", "venues": "desks"}):
    """The further keys of `/status` on a standalone keeper."""

    address: bytes  # the keeper's address
    phase: str  # always `alone`
    keccak: str  # the hash library in use
    senders: dict[str, bytes]  # the sending account of each role
    chains: dict[str, Json[StandaloneChain]]  # by chain ID
    venues: ServiceRows  # the liquidators, each a `VenueRow` or an `UnopenedVenue`
    guards: ServiceRows  # a `GuardRow` for each guarded account
    served: ServiceRows  # the same for other people's accounts, with `[guard] serve_published`
    peers: list[str]  # always empty
