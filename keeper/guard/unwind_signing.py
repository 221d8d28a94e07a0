"""What an owner's order needs to know of the chain, and whether his signatures are good."""

from dataclasses import dataclass
from typing import Any

from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.chain.port import Call, Chain
from keeper.common.abi import answers, calldata
from keeper.common.units import ChainId
from keeper.guard.position import TokenPosition
from keeper.guard.service import Explained
from keeper.guard.unwind_order import SignedOrder, helper_of
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.port import outputs


@dataclass(frozen=True, slots=True)
class Signing:
    """Facts that go into what a wallet signs.

    Args:
        chain: where.
        helper: `Unwind` of the pool.
        collateral, debt: tokens.
        share, share_name, nonce: the collateral's aToken, its name, the owner's nonce there.
        allowed: what the helper may take of it already.
    """

    chain: ChainId
    helper: bytes
    collateral: bytes
    debt: bytes
    share: bytes
    share_name: str
    nonce: int
    allowed: int

    def fault(self, signed: SignedOrder, order: dict[str, Any], permit: dict[str, Any]) -> str:
        """Return what is wrong with an owner's signatures, or nothing.

        A contract's signature of an order is left to the chain to judge.
        """
        pairs = [("order", order, signed.signature)]
        if signed.permit or not self.allowed:
            pairs.append(("permit", permit, signed.permit))
        for name, typed, seal in pairs:
            if len(seal) != 65:
                return f"there is no signature of the {name}: 65 bytes in hex"
            made = Account.recover_message(encode_typed_data(full_message=typed), signature=seal)
            if bytes.fromhex(made[2:]) != signed.order.owner:
                return f"{made} signed the {name}, not its owner, or another {name} was signed"
        return ""


async def signing_of(
    chain: Chain, pool: bytes, found: Explained, collateral: str, debt: str
) -> Signing:
    """Return what is needed of the chain for an order.

    Raises:
        RemoteFault: the chain cannot be asked.
        ValueError: the position has no such tokens, or `Unwind` is not deployed.
    """
    sold = _named(found.position.collaterals, collateral, "collateral")
    owed = _named(found.position.debts, debt, "debt")
    helper, at = helper_of(pool), (await chain.head()).ref
    reads = [
        Call(helper, calldata("pool()")),
        aave_v3.stored_read(aave_v3.AaveDeployment(chain.id, pool, b"", b""), sold.token),
    ]
    stands, listed = await outputs(chain, reads, at)
    if stands[12:32] != pool:
        raise ValueError(
            f"there is no helper contract at 0x{helper.hex()} on chain {chain.id}:"
            " `keeper guard deploy-helper` makes it"
        )
    share = aave_v3.reserve_of(b"", sold.token, listed).share
    owner = found.position.owner
    reads = [
        Call(share, calldata("name()")),
        Call(share, calldata("nonces(address)", owner)),
        Call(share, calldata("allowance(address,address)", owner, helper)),
    ]
    name, nonce, allowed = await outputs(chain, reads, at)
    return Signing(
        chain.id, helper, sold.token, owed.token, share, str(answers(("string",), name)[0]),
        int.from_bytes(nonce, "big"), int.from_bytes(allowed, "big"),
    )  # fmt: skip


def _named(parts: tuple[TokenPosition, ...], symbol: str, what: str) -> TokenPosition:
    for part in parts:
        if part.symbol.lower() == symbol.strip().lower():
            return part
    has = ", ".join(part.symbol for part in parts) or "none"
    raise ValueError(f"the position has no {what} {symbol!r}; it has {has}")
