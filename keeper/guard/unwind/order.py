"""Build the data that a wallet signs for an unwind order, and the calls that use it. No I/O.

The order lets the guard repay an Aave loan by selling the loan's own collateral (an unwind).

    owner signs ─┬─ Permit of the collateral's aToken ─▶ lets the helper take the aToken
                 └─ Order                             ─▶ unwind(…), until it expires

Both are EIP-712, so the owner sends no transaction. Each pool has one helper, `UnwindV2`, without
an owner and at an address derived from its code. A stored order of version 1 is for another
contract. It can be cancelled, but not executed.
"""

from dataclasses import dataclass
from typing import Any

from keeper.common.abi import calldata, eip712_fields
from keeper.common.units import NO_DEBT, PPM, ChainId
from keeper.contracts import deploy_data, encode_call
from keeper.venues.close_contract import SALT, create2_address

UNLIMITED = 2**256 - 1
CURRENT_VERSION = 2
SIGN_AGAIN = "it was signed for the first helper contract, which the guard does not use"
"""Why a stored order of version 1 is unusable."""
RECOMMENDED_BELOW_PPM = 1_100_000
"""The health factor below which the guard unwinds a volatile pair, if the order allows it."""
_DOMAIN = "string name,string version,uint256 chainId,address verifyingContract"
_ORDER = (
    "address owner,address collateral,address debt,uint256 below,uint256 above,uint256 slip,"
    "uint256 maxAmount,uint256 maxSold,bool allowFull,address executor,uint256 nonce,uint256 until"
)
_PERMIT = "address owner,address spender,uint256 value,uint256 nonce,uint256 deadline"


@dataclass(frozen=True, slots=True)
class UnwindOrder:
    """The limits within which an owner's collateral may be sold. Field names are stored.

    Args:
        owner, collateral, debt: addresses of the borrower, the token sold and the token repaid.
        below_ppm: the order applies only below this health factor.
        above_ppm: the health factor must not end above this. `NO_DEBT`, the health factor of an
            account without debt, lifts either limit.
        slip_bps: the maximum slippage of the sale against the oracle price.
        until: its expiry, in unix seconds.
        version: of the helper contract. A stored order of version 1 lacks this and the rest.
        max_amount: debt token units that all uses of the order may repay together.
        allow_full: whether the account's whole debt may be repaid, regardless of `above_ppm`.
        executor: the only account that may use the order; zero allows any.
        nonce: using an order cancels the owner's orders with a lower one.
        max_sold: makes it a hedge order, which also sells beyond the debt and pays the proceeds to
            the owner. All its uses together sell at most these units of the collateral.
    """

    owner: bytes
    collateral: bytes
    debt: bytes
    below_ppm: int
    above_ppm: int
    slip_bps: int
    until: int
    version: int = 1
    max_amount: int = 0
    allow_full: bool = False
    executor: bytes = bytes(20)
    nonce: int = 0
    max_sold: int = 0

    def row(self) -> tuple[Any, ...]:
        """Return the contract's struct."""
        below, above = (
            UNLIMITED if ppm >= NO_DEBT else ppm * (10**18 // PPM)
            for ppm in (self.below_ppm, self.above_ppm)
        )
        executor = "0x" + self.executor.hex()
        limits = (self.max_amount, self.max_sold, self.allow_full, executor, self.nonce)
        return (
            "0x" + self.owner.hex(), "0x" + self.collateral.hex(), "0x" + self.debt.hex(),
            below, above, self.slip_bps,
            *limits, self.until,
        )  # fmt: skip


@dataclass(frozen=True, slots=True)
class SignedOrder:
    """An order with its signatures. Field names are stored.

    Args:
        order: the limits.
        signature: of the order.
        helper: the contract that it is for.
        share: the collateral's aToken.
        permit: signature of the aToken's permit; empty if the owner sent an approval instead.
    """

    order: UnwindOrder
    signature: bytes
    helper: bytes
    share: bytes
    permit: bytes = b""


def helper_data(pool: bytes) -> bytes:
    """Return the call data with which the deterministic deployer creates a pool's helper."""
    return SALT + deploy_data("UnwindV2", "0x" + pool.hex())


def helper_of(pool: bytes) -> bytes:
    """Return the address of a pool's helper (EIP-1014)."""
    return create2_address(helper_data(pool)[32:])


def order_data(order: UnwindOrder, helper: bytes, chain: ChainId) -> dict[str, Any]:
    """Return the EIP-712 data of an order."""
    domain = ("Unwind", str(CURRENT_VERSION), int(chain), "0x" + helper.hex())
    return _typed_data(domain, "Order", _ORDER, order.row())


def permit_data(
    order: UnwindOrder, helper: bytes, chain: ChainId, token: bytes, name: str, nonce: int
) -> dict[str, Any]:
    """Return the EIP-2612 data that lets the helper take an aToken with this name and nonce."""
    values = ("0x" + order.owner.hex(), "0x" + helper.hex(), UNLIMITED, nonce, order.until)
    return _typed_data((name, "1", int(chain), "0x" + token.hex()), "Permit", _PERMIT, values)


def _typed_data(
    domain: tuple[Any, ...], kind: str, members: str, values: tuple[Any, ...]
) -> dict[str, Any]:
    types = {"EIP712Domain": eip712_fields(_DOMAIN), kind: eip712_fields(members)}

    def named(name: str, row: tuple[Any, ...]) -> dict[str, Any]:
        return dict(zip((member["name"] for member in types[name]), row, strict=True))

    return {
        "types": types,
        "primaryType": kind,
        "domain": named("EIP712Domain", domain),
        "message": named(kind, values),
    }


def normalized(signature: bytes) -> bytes:
    """Return an ECDSA signature with v = 27 or 28. Some hardware wallets write 0 or 1."""
    if len(signature) == 65 and signature[64] < 2:
        return signature[:64] + bytes([signature[64] + 27])
    return signature


def permit_call(signed: SignedOrder) -> bytes:
    """Return the aToken call that submits the owner's permit."""
    permit = normalized(signed.permit)
    return calldata(
        "permit(address,address,uint256,uint256,uint8,bytes32,bytes32)",
        signed.order.owner, signed.helper, UNLIMITED, signed.order.until,
        permit[64], permit[:32], permit[32:64],
    )  # fmt: skip


def unwind_call(
    signed: SignedOrder,
    amount: int,
    venue: bytes,
    path: bytes = b"",
    *,
    router02: bool = True,
    with_permit: bool = False,
) -> bytes:
    """Return the helper call that repays an amount of the debt token.

    Args:
        signed: the order.
        amount: in units of the debt token.
        venue: a swap pool of both tokens, or a router if there is a path.
        path: from the debt token back to the collateral.
        router02: whether the router is a SwapRouter02.
        with_permit: submit the permit in the same call.
    """
    order = signed.order
    permit = permit_call(signed)[4:] if with_permit else b""
    route = (venue, path, router02)
    return encode_call("UnwindV2", "unwind", order.row(), signed.signature, amount, route, permit)
