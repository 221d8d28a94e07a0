"""Read an order file field by field, and compute its deadline.

The file describes a cross-chain order (ERC-7683) for `keeper trade intent open` and `sign`. With
`health_ppm`, the deadline is the time until which the receiving margin account's health factor is
sure to stay above that value.
"""

import difflib
import re
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from keeper.common.abi import word
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.storage.files import read_json
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.contracts.records.events import address
from keeper.flows.certified_state import load_state
from keeper.flows.deadline import RequiredDeposit, make_order
from keeper.flows.health import seconds_above
from keeper.flows.terms import read_token
from keeper.settings.network import ChainSpec, NetworkSpec

REQUIRED = (
    "origin",
    "input_token",
    "input_amount",
    "destination",
    "output_token",
    "output_amount",
    "recipient",
)
OPTIONAL = ("fill_within_s", "health_ppm")
DEFAULT_WITHIN_S, MAX_WITHIN_S = 3_600, 365 * 86_400
"""The limit catches a timestamp that was given as a duration."""
_ChainLookup = Callable[[str], int | None]


def read_object(path: Path) -> dict[str, Any]:
    """Return the JSON object in a file.

    Raises:
        ConfigError: the content is not a JSON object.
    """
    content = read_json(path)
    if not isinstance(content, dict):
        raise ConfigError("an order is a JSON object", where=str(path))
    return content


def settler_of(chain: ChainSpec) -> bytes:
    """Return a chain's settler.

    Raises:
        ValueError: it has none.
    """
    settler = chain.contract("Intents")
    if settler is None:
        raise ValueError(f"chain {chain.id} has no settler")
    return settler


def _integer(value: object, bits: int) -> int:
    if isinstance(value, str) and re.fullmatch(r"[0-9]{1,78}", value.strip()):
        value = int(value)
    if type(value) is not int or not 0 < value < 1 << bits:
        raise ValueError(f"{value!r:.80} is not a positive integer below 2**{bits}")
    return value


def _settler_chain(spec: NetworkSpec, chain_id: _ChainLookup, value: object) -> ChainSpec:
    chain = next((one for one in spec.chains if one.id == chain_id(str(value)[:40])), None)
    if chain is None:
        choices = ", ".join(str(candidate.id) for candidate in spec.chains)
        raise ValueError(f"{value!r:.80} is not a chain of this network, which has {choices}")
    settler_of(chain)
    return chain


def _recipient(chain: ChainSpec, value: object) -> bytes:
    """Return a margin account's id (32 bytes) or an address (20 bytes)."""
    try:
        account = read_bytes(value, 32)
    except ValueError:
        return read_address(value)
    if not chain.vault:
        raise ValueError(f"it is a margin account, and chain {chain.id} has no vault")
    return account


def within_s(row: Mapping[str, Any]) -> int:
    """Return the seconds in which an order must be filled.

    Raises:
        ValueError: the field is not a duration within the limit.
    """
    seconds = parse_duration(str(row.get("fill_within_s", DEFAULT_WITHIN_S)))
    if not 0 < seconds <= MAX_WITHIN_S:
        raise ValueError(f"{seconds} s is not between 1 second and 365 days")
    return seconds


def _check_names(row: Mapping[str, Any], where: str) -> None:
    fields = (*REQUIRED, *OPTIONAL)
    listing = f"the fields are {', '.join(REQUIRED)}, and optionally {' or '.join(OPTIONAL)}"
    for name in row:
        if name not in fields:
            similar = difflib.get_close_matches(name[:80].lower(), fields, n=1)
            remedy = f"did you mean {similar[0]!r}?" if similar else listing
            raise ConfigError(f"unknown field {name[:80]!r}", where=where, remedy=remedy)
    if missing := [name for name in REQUIRED if name not in row]:
        raise ConfigError(
            f"missing field {', '.join(map(repr, missing))}", where=where, remedy=listing
        )


def read_order(
    spec: NetworkSpec, row: Mapping[str, Any], where: str, chain_id: _ChainLookup
) -> tuple[ChainSpec, OrderTerms]:
    """Return the origin and the order of a JSON object. `chain_id` reads a chain's name.

    Raises:
        ConfigError: a field is unknown, missing or invalid. The message names it.
    """

    def field[T](name: str, read: Callable[[Any], T]) -> T:
        try:
            return read(row.get(name))
        except ValueError as error:
            raise ConfigError(f"invalid field {name!r}: {error}", where=where) from None

    _check_names(row, where)
    origin = field("origin", partial(_settler_chain, spec, chain_id))
    destination = field("destination", partial(_settler_chain, spec, chain_id))
    recipient = field("recipient", partial(_recipient, destination))
    field("fill_within_s", lambda _: within_s(row))
    if "health_ppm" in row:
        field("health_ppm", partial(_integer, bits=62))
    return origin, OrderTerms(
        input_token=field("input_token", partial(read_token, origin)),
        input_amount=field("input_amount", partial(_integer, bits=256)),
        output_token=word(field("output_token", partial(read_token, destination))),
        output_amount=field("output_amount", partial(_integer, bits=256)),
        recipient=word(recipient),
        vault=word(destination.vault if len(recipient) == 32 else b""),
        destination_chain=destination.id,
        destination_settler=word(settler_of(destination)),
    )


def order_with_deadline(
    home: Path, row: Mapping[str, Any], order: OrderTerms, now: int
) -> OnchainOrder:
    """Return an order with its deadline.

    Raises:
        ConfigError: the deadline depends on an account that may fall below `health_ppm` at any
            time.
    """
    if "health_ppm" not in row:
        return OnchainOrder(now + within_s(row), order.encode())
    deposit = _required_deposit(order, int(row["health_ppm"]))
    seconds = _safe_seconds(home, deposit)
    if "fill_within_s" in row:
        seconds = min(seconds, within_s(row))
    return make_order(deposit, order.input_token, order.input_amount, now, seconds)


def _required_deposit(order: OrderTerms, health_ppm: int) -> RequiredDeposit:
    """Return an order's output as the deposit that the receiving margin account requires."""
    if not any(order.vault):
        raise ConfigError(
            "an address has no health factor", where="health_ppm", remedy="name a margin account"
        )
    return RequiredDeposit(
        account=order.recipient,
        chain=order.destination_chain,
        settler=address(order.destination_settler),
        vault=address(order.vault),
        token=address(order.output_token),
        amount=order.output_amount,
        health_ppm=health_ppm,
    )


def _safe_seconds(home: Path, deposit: RequiredDeposit) -> int:
    """Return the seconds for which an account's health factor is sure to stay above the minimum.

    Raises:
        ConfigError: no time is left, or the account or its health factor is unknown.
    """
    state = load_state(home)
    legs = state.legs(deposit.account)
    margin = state.margin(legs)
    seconds = 0
    if legs and margin is not None:
        seconds = seconds_above(
            state.parameters.margin, state.prices, legs, margin, deposit.health_ppm
        )
    if seconds == 0:
        raise ConfigError(
            "the account's health factor may fall below health_ppm at any time",
            where="health_ppm",
            remedy="reduce the position, or give fill_within_s",
        )
    return seconds
