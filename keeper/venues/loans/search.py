"""The venues, the time limit and the log query that the searches for loans and for funds share."""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import trio

from keeper.bridges.known import chain_name
from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Log
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.transactions.sessions.session import Session
from keeper.transactions.sessions.steps import BUDGET_S, may_pass
from keeper.venues.deployments import known_deployments, section_of

TIMEOUT_S = 60.0
"""The time for one chain. It allows for a free plan's rate limit, and an outage adds to it."""
Section = Mapping[str, Any]
_CONTRACT_KEYS = ("pool", "blue")
"""The keys that name a built-in protocol's main contract."""


def _identity(row: Section) -> list[str]:
    return [str(row.get(key)).lower() for key in ("kind", "chain", *_CONTRACT_KEYS)]


def known_name(row: Section) -> str:
    """Return the KIND@PLACE of the built-in deployment that a section describes, if any."""
    names = (name for name in known_deployments() if _identity(row) == _identity(section_of(name)))
    return next(names, "")


async def venues_on(chain: EvmChain, sections: Mapping[str, Section]) -> dict[str, Section]:
    """Return a chain's configured venues, and as KIND@PLACE the other known ones that exist there.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    venues = {name: row for name, row in sections.items() if row.get("chain") == chain.id}
    configured = [_identity(row) for row in venues.values()]
    for name in known_deployments():
        row: dict[str, Any] = {**section_of(name), "liquidate": False}
        if row["chain"] == chain.id and _identity(row) not in configured:
            contract = next(row[key] for key in _CONTRACT_KEYS if key in row)
            if await code_at(chain, bytes.fromhex(contract[2:])):
                venues[name] = row
    return venues


async def code_at(chain: EvmChain, address: bytes) -> bytes:
    """Return an address's code at the latest block, or raise `RemoteFault`."""
    answer = await chain.endpoints.call("eth_getCode", (codec.to_hex(address), "latest"))
    with _malformed(chain):
        return codec.data(answer)


async def all_logs_about(
    chain: EvmChain, event: bytes, owners: Sequence[bytes], contract: bytes, first: str = "0x0"
) -> tuple[Log, ...]:
    """Return all logs of an event whose second indexed argument is an owner, in one query.

    Raises:
        RemoteFault: no endpoint allows so wide a query.
    """
    words = [codec.to_hex(bytes(12) + owner) for owner in owners]
    topics = [codec.to_hex(event), None, words if len(words) > 1 else words[0]]
    address = {"address": codec.to_hex(contract)} if contract else {}
    blocks = {"fromBlock": first, "toBlock": "latest", "topics": topics}
    answer = await chain.endpoints.call("eth_getLogs", [blocks | address])
    with _malformed(chain):
        return codec.logs(chain.id, answer)


async def logs_about(
    session: Session, chain: EvmChain, event: bytes, *owners: bytes, contract: bytes = b""
) -> tuple[Log, ...]:
    """Return `all_logs_about`, after waiting for the end of an outage."""
    query = partial(all_logs_about, chain, event, owners, contract)
    try:
        return await query()
    except RemoteFault as fault:
        if not may_pass(fault):
            raise
    # An endpoint may never serve all blocks, so only a failure for one block is worth a wait.
    await session.read(chain.id, lambda _: query("latest"))
    return await query()


@contextmanager
def _malformed(chain: EvmChain) -> Iterator[None]:
    try:
        yield
    except (LookupError, TypeError, ValueError) as error:
        raise RemoteFault(chain_name(chain.id), Reason.MALFORMED, str(error)) from error


@contextmanager
def noting(failures: dict[str, str], part: str) -> Iterator[None]:
    """Record why a part of a search failed, and continue after it."""
    try:
        yield
    except (FlowkeeperError, ValueError) as error:
        failures[part] = str(error)
    except Exception as error:  # noqa: BLE001 a plug-in's bug must not hide the other venues
        failures[part] = repr(error)


def unsearched(failures: Mapping[str, str]) -> dict[str, str]:
    """Return, for each part of a search that failed, a clause that names it and the cause."""
    return {part: f"{part} was not searched: {cause}" for part, cause in failures.items()}


async def on_each_chain(
    chains: Mapping[ChainId, EvmChain],
    search: Callable[[EvmChain], Awaitable[None]],
    failures: dict[str, str],
) -> None:
    """Search all chains at once, and record those that fail or take too long."""
    timeout_s = TIMEOUT_S + BUDGET_S

    async def attempt(chain: EvmChain) -> None:
        with noting(failures, chain_name(chain.id)), trio.move_on_after(timeout_s) as scope:
            await search(chain)
        if scope.cancelled_caught:
            failures[chain_name(chain.id)] = f"the search did not end within {timeout_s:.0f} s"

    async with trio.open_nursery() as nursery:
        for chain in chains.values():
            nursery.start_soon(attempt, chain)
