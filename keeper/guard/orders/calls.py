"""Build the transactions of owners and executors. A `BridgeCall` is any unsigned transaction."""

from collections.abc import Sequence

from keeper.bridges.port import BridgeCall
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.contracts import artifact, encode_call
from keeper.guard.orders.model import (
    ANY_HEALTH,
    UNLIMITED,
    ZERO,
    BridgeOrder,
    Order,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import NAME, digest, row
from keeper.guard.orders.typed_data import contract_address as contract_address
from keeper.venues.close_contract import CREATE2_DEPLOYER, SALT, sandbox_address, with_swaps
from keeper.venues.routes.port import Swap

MAX_DIGESTS = 32
"""Orders that one transaction can presign or cancel."""


def _call(chain: ChainId, function: str, *args: object) -> BridgeCall:
    return BridgeCall(chain, contract_address(), encode_call(NAME, function, *args))


def deploy_call(chain: ChainId) -> BridgeCall:
    """Return the transaction that deploys the contract. Any account may send it."""
    return BridgeCall(chain, CREATE2_DEPLOYER, SALT + artifact(NAME).bytecode)


def sandbox_of(executor: bytes) -> bytes:
    """Return the address that makes an executor's swaps and must receive their output."""
    return sandbox_address(executor, contract_address())


def approval_call(order: Order, amount: int) -> BridgeCall:
    """Return the owner's transaction that sets the allowance, in units of the approved token.

    Collateral at Morpho has no allowance. Any amount but 0 authorises the contract there.
    """
    chain, funds = order.terms.chain, order.terms.funds
    if funds.source == Source.COLLATERAL and funds.share == ZERO:
        data = calldata("setAuthorization(address,bool)", contract_address(), amount != 0)
        return BridgeCall(chain, funds.pool, data)
    data = calldata("approve(address,uint256)", contract_address(), amount)
    return BridgeCall(chain, funds.approved_token, data)


def protect_call(
    signed: SignedProtectOrder[ProtectionOrder],
    amount: int,
    *,
    deadline: int,
    fee: int = 0,
    max_spend: int = UNLIMITED,
    swaps: Sequence[Swap] = (),
    lender: bytes = ZERO,
    below_ppm: int = ANY_HEALTH,
) -> BridgeCall:
    """Return the executor's transaction that uses a protection order.

    Args:
        signed: the order.
        amount: token units to repay or supply. With `OrderAction.REPAY` it is cut to the debt.
        deadline: the last time at which the quote holds, in unix seconds.
        fee: token units for the executor. It is cut to the order's cap.
        max_spend: asset units. A swap sells this much, or what the slippage allows if that is less.
        swaps: the calls that turn the asset into the token.
        lender: a Morpho Blue whose free flash loan replaces the pool's, for a sale at Aave.
        below_ppm: the call reverts unless the health factor is also below this.

    Raises:
        ValueError: the swaps exceed the sandbox's limits, or a swap of ether has no `max_spend`.
    """
    order, value = signed.order, 0
    if order.terms.funds.source == Source.NATIVE:
        if order.swaps and max_spend == UNLIMITED:
            raise ValueError("a swap of ether needs the amount to spend")
        value = max_spend if order.swaps else amount + min(fee, order.terms.limits.max_fee(amount))
    execution = (amount, fee, max_spend, deadline, below_ppm, lender)
    data = encode_call(NAME, "protect", row(order), signed.signature, execution)
    data = with_swaps(swaps, data) if swaps else data
    return BridgeCall(order.terms.chain, contract_address(), data, value)


def bridge_call(
    signed: SignedProtectOrder[BridgeOrder],
    amount: int,
    *,
    count: int,
    deadline: int,
    bridge_fee: int,
    fee: int = 0,
    fill_window_s: int = 0,
) -> BridgeCall:
    """Return the executor's transaction that uses a bridge order.

    Args:
        signed: the order.
        amount: asset units that enter the bridge.
        count: that of the last transfer to this destination, which the executor has allowed for.
        deadline: the last time at which the quote holds, in unix seconds.
        bridge_fee: the part of the amount that the bridge may keep.
        fee: the executor's, on top of the amount.
        fill_window_s: seconds after which Across refunds an unfilled deposit.
    """
    transfer = (amount, fee, bridge_fee, deadline, fill_window_s, count)
    return _call(signed.order.terms.chain, "bridge", row(signed.order), signed.signature, transfer)


def publish_call(signed: SignedProtectOrder[ProtectionOrder]) -> BridgeCall:
    """Return the transaction that announces an order to all keepers. Any account may send it."""
    return _call(signed.order.terms.chain, "publish", row(signed.order), signed.signature)


def _digests_call(function: str, orders: Sequence[Order]) -> BridgeCall:
    if len({(order.terms.chain, order.terms.owner) for order in orders}) != 1:
        raise ValueError(f"one transaction can {function} the orders of one owner on one chain")
    if len(orders) > MAX_DIGESTS:
        raise ValueError(f"one transaction can {function} at most {MAX_DIGESTS} orders")
    return _call(orders[0].terms.chain, function, [digest(order) for order in orders])


def presign_call(*orders: Order) -> BridgeCall:
    """Return the owner's transaction after which these orders need no signature."""
    return _digests_call("presign", orders)


def cancel_call(*orders: Order) -> BridgeCall:
    """Return the owner's transaction that cancels these orders."""
    return _digests_call("cancel", orders)


def revoke_call(chain: ChainId) -> BridgeCall:
    """Return the owner's transaction that cancels all of its orders on a chain."""
    return _call(chain, "revoke")
