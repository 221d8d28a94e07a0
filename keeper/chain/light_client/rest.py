"""Fetch light client data in SSZ, the beacon chain's encoding, from a beacon node's REST API.

    /eth/v1/beacon/light_client/bootstrap/{root}   updates   finality_update

The client also reads the node's fork schedule and genesis, which are JSON and are not verified.
The caller verifies the responses and sets the timeouts. https URLs use TLS.
Source: ethereum/beacon-APIs, light client.
"""

import json
import math
from dataclasses import dataclass

from keeper.chain.light_client.ssz import (
    Bootstrap,
    Update,
    decode_bootstrap,
    decode_finality_update,
    decode_update,
)
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.web.remote import Remote, Service

SSZ_MEDIA_TYPE = "application/octet-stream"
_SERVICE = Service(timeout_s=math.inf, max_bytes=4 << 20)
"""A node returns at most 128 updates, which take 3.5 MiB."""
_LIGHT_CLIENT_PATH = "/eth/v1/beacon/light_client"
_FORK_DIGEST_BYTES = 4
"""The fork digest before each update. It is skipped, because the length selects the layout."""
_NEVER = 2**64 - 1
"""The epoch of a fork that is not scheduled."""


@dataclass(frozen=True, slots=True)
class ScheduledFork:
    """A fork's first epoch and its version."""

    epoch: int
    version: bytes


class BeaconRest:
    """One beacon node.

    Raises:
        ConfigError: the URL is not http(s).
    """

    def __init__(self, url: str) -> None:
        self._remote = Remote(url, _SERVICE)
        self.name = self._remote.name

    async def bootstrap(self, root: bytes, committee_size: int) -> Bootstrap:
        """Return the bootstrap of a block.

        Raises:
            RemoteFault: the request failed, the node lacks the block, or the data is malformed.
        """
        body = await self._get(f"{_LIGHT_CLIENT_PATH}/bootstrap/0x{root.hex()}")
        try:
            return decode_bootstrap(body, committee_size)
        except ValueError as error:
            raise self._malformed(error) from error

    async def updates(self, first: int, count: int, committee_size: int) -> list[Update]:
        """Return the updates of periods from `first` on, as many as the node has.

        Raises:
            RemoteFault: the request failed, or the data is malformed.
        """
        body = await self._get(f"{_LIGHT_CLIENT_PATH}/updates?start_period={first}&count={count}")
        updates: list[Update] = []
        try:
            while body:
                end = 8 + int.from_bytes(body[:8], "little")
                if len(body) < end or len(updates) >= count:
                    raise ValueError(
                        f"the updates are truncated, or more than the {count} requested"
                    )
                updates.append(decode_update(body[8 + _FORK_DIGEST_BYTES : end], committee_size))
                body = body[end:]
        except ValueError as error:
            raise self._malformed(error) from error
        return updates

    async def finality_update(self, committee_size: int) -> Update:
        """Return the newest finality update.

        Raises:
            RemoteFault: the request failed, the node has no update, or the data is malformed.
        """
        body = await self._get(f"{_LIGHT_CLIENT_PATH}/finality_update")
        try:
            return decode_finality_update(body, committee_size)
        except ValueError as error:
            raise self._malformed(error) from error

    async def gloas(self) -> ScheduledFork | None:
        """Return the schedule of Ethereum's Gloas hard fork, or None if the node has none.

        Raises:
            RemoteFault: the request failed, or the data is malformed.
        """
        body = await self._get("/eth/v1/config/spec", "application/json")
        try:
            spec = json.loads(body)["data"]
            epoch = int(spec.get("GLOAS_FORK_EPOCH", _NEVER))
            if epoch == _NEVER:
                return None
            return ScheduledFork(epoch, bytes.fromhex(spec["GLOAS_FORK_VERSION"][2:]))
        except ArithmeticError, AttributeError, KeyError, RecursionError, TypeError, ValueError:
            raise self._malformed(ValueError("config/spec has no valid Gloas fork")) from None

    async def identity(self) -> tuple[int, int, bytes]:
        """Return the node's execution chain id or 0, its genesis time and its validators root.

        Raises:
            RemoteFault: a request failed, or the data is malformed.
        """
        paths = "/eth/v1/config/spec", "/eth/v1/beacon/genesis"
        bodies = [await self._get(path, "application/json") for path in paths]
        try:
            spec, genesis = (json.loads(body)["data"] for body in bodies)
            root = bytes.fromhex(genesis["genesis_validators_root"][2:])
            return int(spec.get("DEPOSIT_CHAIN_ID", 0)), int(genesis["genesis_time"]), root
        except ArithmeticError, AttributeError, KeyError, RecursionError, TypeError, ValueError:
            raise self._malformed(ValueError("it reports no valid chain id or genesis")) from None

    def _malformed(self, error: ValueError) -> RemoteFault:
        return RemoteFault(self.name, Reason.MALFORMED, str(error))

    async def _get(self, path: str, accept: str = SSZ_MEDIA_TYPE) -> bytes:
        response = await self._remote.request("GET", path, headers={"Accept": accept})
        if response.status != 200:
            raise response.fault(f"HTTP status {response.status} for {path}")
        kind = printable(response.headers.get("content-type", "")[:80])
        if accept == SSZ_MEDIA_TYPE and not kind.startswith(SSZ_MEDIA_TYPE):
            raise RemoteFault(self.name, Reason.MALFORMED, f"answers {kind or 'nothing'}, not SSZ")
        return response.body
