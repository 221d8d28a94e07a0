"""`keeper trade intent sign | open-for`: gasless orders, signed by a user and opened by anyone.

order.json, key ─▶ GaslessCrossChainOrder ─▶ EIP-712 signature ─▶ signed.json
signed.json ─▶ verify the signature and the settler's allowance ─▶ openFor

The user approves the settler once, and needs no gas after that.
"""

import json
import secrets
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.onchain import read_secret
from keeper.cli.common.options import duration_option
from keeper.cli.common.output import JsonFlag, UnusedReceiver
from keeper.cli.common.trader import (
    Key,
    NetworkOptions,
    with_network,
)
from keeper.cli.trade.intent.outcomes import print_order
from keeper.common.crypto.ecdsa import sign as sign_digest
from keeper.common.crypto.ecdsa import signer_of
from keeper.common.errors import ConfigError
from keeper.contracts import encode_call
from keeper.contracts.order import GaslessOrder, OnchainOrder, ResolvedOrder, decode_order, resolve
from keeper.flows.order_file import (
    order_with_deadline,
    read_object,
    read_order,
    settler_of,
)
from keeper.settings.keys import address_of
from keeper.settings.network import NetworkSpec
from keeper.trader.connection.receiver import check_order_payment
from keeper.trader.connection.session import ContractCall
from keeper.venues.chain_names import chain_id

_INTEGER_FIELDS = ("nonce", "origin_chain", "open_deadline", "fill_deadline")
_BYTES_FIELDS = ("origin_settler", "user", "order_data", "order_data_type")


@with_network
def sign(
    where: NetworkOptions,
    order: Annotated[Path, typer.Argument(help="JSON object of the order.")],
    key: Key,
    out: Annotated[Path, typer.Option(help="Where to write the signed order.")],
    open_within_s: Annotated[
        int, duration_option("Time in which it may be opened.", "--open-within", minimum=1)
    ] = 600,
    unused_receiver: UnusedReceiver = False,
    as_json: JsonFlag = False,
) -> None:
    """Sign an order that any account may open, so that its user pays no gas.

    The settler takes the input when the order is opened, so the user must have approved the token.
    """
    connection, row = where.connect(unused_receiver=unused_receiver), read_object(order)
    spec, secret = connection.spec, read_secret(key)
    origin, parsed_order = read_order(spec, row, str(order), chain_id)
    check_order_payment(connection, parsed_order)
    now = connection.head(origin.id).timestamp
    inner = order_with_deadline(where.home, row, parsed_order, now)
    signed = GaslessOrder(
        origin_settler=settler_of(origin),
        user=address_of(secret),
        nonce=secrets.randbits(256),  # an unordered, single-use nonce
        origin_chain=origin.id,
        open_deadline=min(now + open_within_s, inner.fill_deadline),
        fill_deadline=inner.fill_deadline,
        order_data=inner.order_data,
    )
    value = signed_order_to_json(signed, sign_digest(secret, signed.digest()))
    out.write_text(json.dumps(value, indent=2) + "\n")
    print_order(_resolved(spec, signed), [], as_json)


def signed_order_to_json(order: GaslessOrder, signature: bytes) -> dict[str, Any]:
    """Return the JSON object that `parse_signed_order` parses."""
    numbers = {name: getattr(order, name) for name in _INTEGER_FIELDS}
    texts = {name: "0x" + getattr(order, name).hex() for name in _BYTES_FIELDS}
    return numbers | texts | {"signature": "0x" + signature.hex()}


def parse_signed_order(row: dict[str, Any], where: str) -> tuple[GaslessOrder, bytes]:
    """Parse an order and its user's signature.

    Raises:
        ConfigError: a field is missing or invalid, or the user did not sign it.
    """
    try:
        fields: dict[str, Any] = {name: row[name] for name in _INTEGER_FIELDS}
        if any(type(value) is not int or value < 0 for value in fields.values()):
            raise ValueError("nonce, chain and deadlines are non-negative integers")
        fields |= {name: bytes.fromhex(row[name].removeprefix("0x")) for name in _BYTES_FIELDS}
        signature = bytes.fromhex(row["signature"].removeprefix("0x"))
        order = GaslessOrder(**fields)
        decode_order(order.order_data)
        if signer_of(order.digest(), signature) != order.user:
            raise ValueError("it is not the user's signature")
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ConfigError(
            f"cannot read the signed order: {type(error).__name__} {error}",
            where=where,
            remedy="keeper trade intent sign makes one",
        ) from error
    return order, signature


@with_network
def open_for(
    where: NetworkOptions,
    file: Annotated[Path, typer.Argument(help="The output of keeper trade intent sign.")],
    key: Key,
    as_json: JsonFlag = False,
) -> None:
    """Open an order that its user has signed."""
    connection = where.connect(key)
    spec = connection.spec
    order, signature = parse_signed_order(read_object(file), str(file))
    origin = next((chain for chain in spec.chains if chain.id == order.origin_chain), None)
    if origin is None or origin.contract("Intents") != order.origin_settler:
        raise ConfigError("the order's settler does not belong to this network", where=str(file))
    inner = decode_order(order.order_data)
    allowance = connection.allowance(origin.id, inner.input_token, order.user, order.origin_settler)
    if allowance < inner.input_amount:
        raise ConfigError(
            f"the settler's allowance is {allowance}, but the order's input is"
            f" {inner.input_amount}",
            where=f"token 0x{inner.input_token.hex()} on chain {origin.id}",
            remedy="the user must approve the settler for this token",
        )
    data = encode_call("Intents", "openFor", _struct(order), signature, b"")
    sent = connection.transact(
        origin.id, [ContractCall(order.origin_settler, data)], "open the order"
    )
    print_order(_resolved(spec, order), sent, as_json)


def _struct(order: GaslessOrder) -> tuple[object, ...]:
    head = (order.origin_settler, order.user, order.nonce, order.origin_chain)
    times = (order.open_deadline, order.fill_deadline)
    return (*head, *times, order.order_data_type, order.order_data)


def _resolved(spec: NetworkSpec, order: GaslessOrder) -> ResolvedOrder:
    return resolve(
        spec.id,
        order.origin_chain,
        order.origin_settler,
        user=order.user,
        nonce=order.nonce,
        order=OnchainOrder(order.fill_deadline, order.order_data, order.order_data_type),
        open_deadline=order.open_deadline,
    )
