"""The owner's order to unwind: what a wallet signs, and what `Unwind` is called with. Pure.

    owner signs ─┬─ Permit of the collateral's aToken ─▶ permit(…)     brought once, by anybody
                 └─ Order of `Unwind`                 ─▶ unwind(…)     while it stands

Both are EIP-712, and the owner sends no transaction. Once the permit was brought, he takes it back
by setting the aToken's allowance to 0; before, he has to use up its nonce. `Unwind` has no owner:
one for each pool serves everybody, at an address that follows from its code, so nobody has to be
believed about what stands there.
"""

from dataclasses import dataclass
from typing import Any

from keeper.common.abi import calldata
from keeper.common.hashing import keccak
from keeper.common.units import PPM, ChainId
from keeper.contracts import deploy_data, encode_call
from keeper.venues.close_contract import DEPLOYER, SALT

MOST = 2**256 - 1
_DOMAIN = [
    {"name": "name", "type": "string"},
    {"name": "version", "type": "string"},
    {"name": "chainId", "type": "uint256"},
    {"name": "verifyingContract", "type": "address"},
]
_ORDER = (
    *(("owner", "address"), ("collateral", "address"), ("debt", "address"), ("below", "uint256")),
    *(("above", "uint256"), ("slip", "uint256"), ("fee", "uint256"), ("until", "uint256")),
)
_PERMIT = (
    *(("owner", "address"), ("spender", "address"), ("value", "uint256")),
    *(("nonce", "uint256"), ("deadline", "uint256")),
)


@dataclass(frozen=True, slots=True)
class UnwindOrder:
    """What the owner allows.

    Args:
        owner, collateral, debt: 20 bytes each: whose position, what is sold, what is repaid.
        below_ppm, above_ppm: health below which anybody may act, and that is not exceeded by it.
        slip_bps: most that the collateral may cost above the venue's own price.
        until: unix seconds.
    """

    owner: bytes
    collateral: bytes
    debt: bytes
    below_ppm: int
    above_ppm: int
    slip_bps: int
    until: int

    def row(self) -> tuple[Any, ...]:
        """Return the struct of `Unwind`; this keeper asks no fee."""
        scale = 10**18 // PPM
        below, above = self.below_ppm * scale, self.above_ppm * scale
        return (
            "0x" + self.owner.hex(), "0x" + self.collateral.hex(), "0x" + self.debt.hex(),
            below, above, self.slip_bps, 0, self.until,
        )  # fmt: skip


@dataclass(frozen=True, slots=True)
class SignedOrder:
    """An order with its signatures.

    Args:
        order: what is allowed.
        signature: of the order.
        helper: the `Unwind` that it is for.
        share: the collateral's aToken.
        permit: signature that lets the helper take it; empty where the owner allowed that himself.
    """

    order: UnwindOrder
    signature: bytes
    helper: bytes
    share: bytes
    permit: bytes = b""


def helper_data(pool: bytes) -> bytes:
    """Return what the deployer is called with to create the `Unwind` of a pool."""
    return SALT + deploy_data("Unwind", "0x" + pool.hex())


def helper_of(pool: bytes) -> bytes:
    """Return where the `Unwind` of a pool stands on every chain (EIP-1014)."""
    return keccak(b"\xff" + DEPLOYER + SALT + keccak(helper_data(pool)[32:]))[12:]


def order_data(order: UnwindOrder, helper: bytes, chain: ChainId) -> dict[str, Any]:
    """Return what the owner's wallet signs to order an unwinding (EIP-712)."""
    names = [name for name, _ in _ORDER]
    message = dict(zip(names, order.row(), strict=True))
    return _typed("Unwind", "1", chain, helper, "Order", _ORDER, message)


def permit_data(
    order: UnwindOrder, helper: bytes, chain: ChainId, token: bytes, name: str, nonce: int
) -> dict[str, Any]:
    """Return what the owner's wallet signs to let `Unwind` take the collateral (EIP-2612).

    Args:
        order: whose collateral, and until when.
        helper: the contract.
        chain: where.
        token: the aToken.
        name: its name.
        nonce: the owner's there.
    """
    owner, spender = "0x" + order.owner.hex(), "0x" + helper.hex()
    message = dict(
        zip([key for key, _ in _PERMIT], (owner, spender, MOST, nonce, order.until), strict=True)
    )
    return _typed(name, "1", chain, token, "Permit", _PERMIT, message)


def _typed(
    name: str,
    version: str,
    chain: ChainId,
    at: bytes,
    kind: str,
    fields: tuple[tuple[str, str], ...],
    message: dict[str, Any],
) -> dict[str, Any]:
    domain = {"name": name, "version": version, "chainId": int(chain)}
    return {
        "types": {
            "EIP712Domain": _DOMAIN,
            kind: [{"name": key, "type": type_} for key, type_ in fields],
        },
        "primaryType": kind,
        "domain": domain | {"verifyingContract": "0x" + at.hex()},
        "message": message,
    }


def permit_call(signed: SignedOrder) -> bytes:
    """Return the call of the aToken that brings the owner's permit."""
    r, s, v = signed.permit[:32], signed.permit[32:64], signed.permit[64]
    return calldata(
        "permit(address,address,uint256,uint256,uint8,bytes32,bytes32)",
        signed.order.owner, signed.helper, MOST, signed.order.until, v, r, s,
    )  # fmt: skip


def unwind_call(signed: SignedOrder, amount: int, venue: bytes, path: bytes = b"") -> bytes:
    """Return the call of `Unwind` that repays an amount of the debt.

    Args:
        signed: the order.
        amount: in the debt's unit.
        venue: a swap pool of both tokens; with a path, a router.
        path: for the router.
    """
    way = ("0x" + venue.hex(), path)
    return encode_call("Unwind", "unwind", signed.order.row(), signed.signature, amount, way)
