"""Read what an unwind order needs from the chain, and check the owner's signatures.

The order lets the guard repay an Aave loan by selling the loan's own collateral.
"""

from dataclasses import dataclass
from typing import Any

from eth_keys.exceptions import BadSignature
from eth_utils.exceptions import ValidationError

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call
from keeper.chain.reads import head_since
from keeper.common.abi import calldata, decode_output
from keeper.common.units import ChainId
from keeper.guard.unwind.order import (
    SignedOrder,
    UnwindOrder,
    helper_of,
    normalized,
    order_data,
    permit_data,
)
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.port import outputs

MAX_SIGNATURE = 2_048
"""Bytes of a signature that the helper contract accepts."""
_DELEGATION = "0xef0100"
"""The code prefix of an EIP-7702 account, which still signs with its own key."""


@dataclass(frozen=True, slots=True)
class SigningInputs:
    """The on-chain facts that go into an order and its permit.

    Args:
        chain: of the pool.
        helper: the pool's helper contract.
        collateral, debt: the two sides of the position.
        a_token, a_token_name, permit_nonce: the collateral's aToken and the owner's nonce there.
        allowance: what the helper may take of it already.
        order_nonce: the owner's nonce at the helper.
        is_contract: whether the owner is a contract wallet, such as a Safe.
        has_helper: whether the helper is deployed. Its address and the order do not depend on that.
    """

    chain: ChainId
    helper: bytes
    collateral: TokenPosition
    debt: TokenPosition
    a_token: bytes
    a_token_name: str
    permit_nonce: int
    allowance: int
    order_nonce: int
    is_contract: bool
    has_helper: bool = True

    def order_data(self, order: UnwindOrder) -> dict[str, Any]:
        """Return the EIP-712 data of an order."""
        return order_data(order, self.helper, self.chain)

    def permit_data(self, order: UnwindOrder) -> dict[str, Any]:
        """Return the EIP-712 data of its permit."""
        return permit_data(
            order, self.helper, self.chain, self.a_token, self.a_token_name, self.permit_nonce
        )

    def signed(self, order: UnwindOrder, signature: bytes, permit: bytes) -> SignedOrder:
        """Return the order with its signatures in the form that the contracts take.

        A contract wallet's signature is kept as it is, because a Safe gives v = 0 and 1 their own
        meanings. Only the chain can judge it (ERC-1271).

        Raises:
            ValueError: a signature is missing or is not the owner's.
        """
        if self.is_contract:
            if len(signature) > MAX_SIGNATURE:
                raise ValueError(f"the signature has more than {MAX_SIGNATURE} bytes")
            if permit:
                raise ValueError("a contract wallet cannot sign a permit; it sends an approval")
            return SignedOrder(order, signature, self.helper, self.a_token)
        signature = verified_signature("order", self.order_data(order), signature, order.owner)
        if permit or not self.allowance:
            permit = verified_signature("permit", self.permit_data(order), permit, order.owner)
        return SignedOrder(order, signature, self.helper, self.a_token, permit)


def verified_signature(name: str, typed: dict[str, Any], signature: bytes, owner: bytes) -> bytes:
    """Return an ECDSA signature with v = 27 or 28; raise `ValueError` if it is not the owner's."""
    from eth_account import Account  # takes half a second to import
    from eth_account.messages import encode_typed_data

    signature = normalized(signature)  # turns v = 0 or 1 into 27 or 28
    if len(signature) != 65 or signature[64] not in (27, 28):
        raise ValueError(f"there is no signature of the {name}: 65 bytes in hex")
    try:
        signer = Account.recover_message(encode_typed_data(full_message=typed), signature=signature)
    except (BadSignature, ValidationError) as error:
        raise ValueError(f"the signature of the {name} is malformed") from error
    if bytes.fromhex(signer[2:]) != owner:
        raise ValueError(f"{signer} signed the {name}, not its owner, or another {name} was signed")
    return signature


async def read_signing_inputs(
    chain: EvmChain, pool: bytes, position: Position, collateral: str, debt: str, block: int = 0
) -> SigningInputs:
    """Return the facts for an order that sells one collateral for one debt, given by symbol.

    They are not older than `block`, at which the position was read.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the position has no such tokens, or the endpoint's state is outdated.
    """
    sold = _token_by_symbol(position.collaterals, collateral, "collateral")
    owed = _token_by_symbol(position.debts, debt, "debt")
    owner, at = position.owner, (await head_since(chain, block)).ref
    helper = helper_of(pool)
    reads = [
        aave_v3.reserve_data_read(aave_v3.AaveDeployment(chain.id, pool, b"", b""), sold.token),
        Call(helper, calldata("pool()")),
    ]
    reserve, helpers_pool = await outputs(chain, reads, at)
    has_helper = helpers_pool[12:] == pool
    if not has_helper and chain.head_age.stale:
        raise ValueError(
            f"it is not known whether the helper contract exists, because {chain.head_age.stale}."
            " Repeat the command"
        )
    a_token = aave_v3.decode_reserve(b"", sold.token, reserve).a_token
    reads = [
        Call(a_token, calldata("name()")),
        Call(a_token, calldata("nonces(address)", owner)),
        Call(a_token, calldata("allowance(address,address)", owner, helper)),
        Call(helper, calldata("nonces(address)", owner)),
    ]
    name, *numbers = await outputs(chain, reads, at)
    permit_nonce, allowance, order_nonce = (int.from_bytes(raw, "big") for raw in numbers)
    code = str(await chain.endpoints.call("eth_getCode", ("0x" + owner.hex(), "latest")))
    return SigningInputs(
        chain.id, helper, sold, owed, a_token,
        str(decode_output(("string",), name)[0]), permit_nonce, allowance, order_nonce,
        is_contract=code != "0x" and not code.startswith(_DELEGATION), has_helper=has_helper,
    )  # fmt: skip


def _token_by_symbol(parts: tuple[TokenPosition, ...], symbol: str, side: str) -> TokenPosition:
    for part in parts:
        if part.symbol.lower() == symbol.strip().lower():
            return part
    symbols = ", ".join(part.symbol for part in parts) or "none"
    raise ValueError(f"the position has no {side} {symbol!r}; it has {symbols}")
