"""Sign Hyperliquid actions, with signers that refuse anything that the guard must never do.

Orders and margin changes are signed as a hash of their MessagePack form, so the order of an
action's keys matters. Transfers and approvals are plain EIP-712 messages, which an agent wallet
(a key that an account has authorized to trade for it) cannot sign.
Source: "Signing" and "Exchange endpoint" in the venue's documentation.
"""

from collections.abc import Collection, Mapping
from decimal import Decimal
from typing import Any

import msgpack
from coincurve import PrivateKey

from keeper.common.abi import eip712_fields
from keeper.common.crypto import ecdsa
from keeper.common.hashing import keccak
from keeper.venues.hyperliquid.markets import SPOT_ASSETS, wire

Action = dict[str, Any]
SIGNATURE_CHAIN = "0xa4b1"
"""Arbitrum. The venue accepts any chain id; a wallet signs only for the chain that it is on."""
USER_ACTIONS = {
    "usdSend": ("UsdSend", "string destination,string amount,uint64 time"),
    "withdraw3": ("Withdraw", "string destination,string amount,uint64 time"),
    "approveAgent": ("ApproveAgent", "address agentAddress,string agentName,uint64 nonce"),
    "sendAsset": (
        "SendAsset",
        "string destination,string sourceDex,string destinationDex,string token,string amount,"
        "string fromSubAccount,uint64 nonce",
    ),
}
_DOMAIN = "string name,string version,uint256 chainId,address verifyingContract"
_USER_DOMAIN = "HyperliquidSignTransaction"


def _fields(text: str) -> list[list[str]]:
    return [field.split() for field in text.split(",")]


def _word(kind: str, value: Any) -> bytes:
    if kind == "string":
        return keccak(value.encode())
    return (int(value, 16) if kind == "address" else int(value)).to_bytes(32, "big")


def _digest(name: str, chain: int, struct: bytes) -> bytes:
    domain = keccak(f"EIP712Domain({_DOMAIN})".encode()) + keccak(name.encode()) + keccak(b"1")
    domain += chain.to_bytes(32, "big") + bytes(32)
    return keccak(b"\x19\x01" + keccak(domain) + keccak(struct))


def agent_digest(
    action: Mapping[str, Any], nonce: int, vault: str | None, expires: int | None, *, mainnet: bool
) -> bytes:
    """Return the digest of an order or a margin change."""
    packed = msgpack.packb(action) + nonce.to_bytes(8, "big")
    packed += b"\x01" + bytes.fromhex(vault[2:]) if vault else b"\x00"
    packed += b"" if expires is None else b"\x00" + expires.to_bytes(8, "big")
    kind = keccak(b"Agent(string source,bytes32 connectionId)")
    # The venue fixes the chain id 1337, and the source "a" for mainnet or "b" for testnet.
    return _digest("Exchange", 1337, kind + keccak(b"a" if mainnet else b"b") + keccak(packed))


def _user_type(action: Mapping[str, Any]) -> tuple[str, str]:
    name, fields = USER_ACTIONS[action["type"]]
    return f"HyperliquidTransaction:{name}", f"string hyperliquidChain,{fields}"


def user_digest(action: Mapping[str, Any]) -> bytes:
    """Return the digest of a transfer, a withdrawal or an approval."""
    name, fields = _user_type(action)
    encoded_fields = b"".join(_word(kind, action[field]) for kind, field in _fields(fields))
    struct = keccak(f"{name}({fields})".encode()) + encoded_fields
    return _digest(_USER_DOMAIN, int(action["signatureChainId"], 16), struct)


def typed_data(action: Mapping[str, Any]) -> dict[str, Any]:
    """Return a user action as the EIP-712 message that a wallet signs."""
    name, fields = _user_type(action)
    return {
        "types": {"EIP712Domain": eip712_fields(_DOMAIN), name: eip712_fields(fields)},
        "primaryType": name,
        "domain": {
            "name": _USER_DOMAIN,
            "version": "1",
            "chainId": int(action["signatureChainId"], 16),
            "verifyingContract": "0x" + "00" * 20,
        },
        "message": {field: action[field] for _, field in _fields(fields)},
    }


def signature_json(signature: bytes) -> dict[str, Any]:
    """Return 65 bytes as the venue expects them."""
    r, s = (hex(int.from_bytes(signature[at : at + 32], "big")) for at in (0, 32))
    return {"r": r, "s": s, "v": signature[64]}


def user_action(kind: str, *, mainnet: bool, **fields: object) -> Action:
    """Return a transfer, a withdrawal or an approval."""
    chain = "Mainnet" if mainnet else "Testnet"
    return {"type": kind, "signatureChainId": SIGNATURE_CHAIN, "hyperliquidChain": chain, **fields}


def reduce_order(asset: int, size: Decimal, price: Decimal, client_id: str, *, buy: bool) -> Action:
    """Return an immediate-or-cancel order. It is reduce-only, unless it is in a spot market."""
    # `wire` formats a number without an exponent or trailing zeros.
    order = {  # asset, is buy, price, size, reduce only, type, client order id
        "a": asset, "b": buy, "p": wire(price), "s": wire(size), "r": asset not in SPOT_ASSETS,
        "t": {"limit": {"tif": "Ioc"}}, "c": client_id,
    }  # fmt: skip
    return {"type": "order", "orders": [order], "grouping": "na"}


def add_isolated_margin(asset: int, amount: int) -> Action:
    """Return the action that moves µUSD of free margin to an isolated position."""
    return {"type": "updateIsolatedMargin", "asset": asset, "isBuy": True, "ntli": amount}


def _address(secret: bytes) -> str:
    return "0x" + keccak(PrivateKey(secret).public_key.format(compressed=False)[1:])[12:].hex()


def _only_lowers_risk(action: Mapping[str, Any]) -> bool:
    match action:
        case {"type": "order", "orders": [*orders], "grouping": "na", **other} if not other:
            immediate = {"limit": {"tif": "Ioc"}}
            return all(
                order.get("t") == immediate
                and (
                    order["b"] is False if order.get("a") in SPOT_ASSETS else order.get("r") is True
                )
                for order in orders
            )
        case {"type": "updateIsolatedMargin", "ntli": int(amount)}:
            return amount > 0
        case _:
            return False


class AgentSigner:
    """An agent wallet that signs only reduce-only orders, spot sales and added isolated margin."""

    def __init__(self, secret: bytes, *, mainnet: bool) -> None:
        self._secret, self._mainnet = secret, mainnet
        self.address = _address(secret)

    def sign(self, action: Action, nonce: int, expires: int, vault: str | None) -> dict[str, Any]:
        """Return the request for an action; `vault` names a sub-account.

        Raises:
            ValueError: the action is of another kind.
        """
        if not _only_lowers_risk(action):
            raise ValueError("the agent wallet signs only reduce-only orders and margin additions")
        digest = agent_digest(action, nonce, vault, expires, mainnet=self._mainnet)
        return {
            "action": action,
            "nonce": nonce,
            "signature": signature_json(ecdsa.sign(self._secret, digest)),
            "vaultAddress": vault,
            "expiresAfter": expires,
        }


class TransferSigner:
    """The key of an account with funds. It signs only transfers to listed addresses."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self.address = _address(secret)

    def sign(self, action: Action, destinations: Collection[str]) -> dict[str, Any]:
        """Return the request for a transfer or a withdrawal.

        Raises:
            ValueError: the action is of another kind, or its destination is not listed.
        """
        if (
            action["type"] not in ("sendAsset", "withdraw3")
            or action["destination"] not in destinations
        ):
            raise ValueError("this key signs only transfers to listed destinations")
        signature = signature_json(ecdsa.sign(self._secret, user_digest(action)))
        nonce = action["time" if action["type"] == "withdraw3" else "nonce"]
        return {"action": action, "nonce": nonce, "signature": signature}
