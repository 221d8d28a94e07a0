"""Build the reads of an order's state and funds, and decode their outputs and the events.

All reads are static and do not depend on the sender, so they can be aggregated. The output of a
call that failed is empty.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.port import Call, Log
from keeper.common.abi import balance_of, calldata, decode_output
from keeper.common.units import ChainId
from keeper.contracts import abi_type, artifact, encode_call, topic
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.model import (
    PRICE_SCALE,
    UNLIMITED,
    BridgeOrder,
    Order,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import NAME, contract_address, digest, protection_order

PUBLISHED, PROTECTED, BRIDGED = (
    topic(NAME, event) for event in ("Published", "Protected", "Bridged")
)
_SHARES = 10**30
"""The shares whose value is read: enough for a precise price, and too few to overflow."""
_ACTIVE, _PAUSED = 1 << 56, 1 << 60
"""Bits of an Aave reserve's configuration."""
_BORROWING = int("01" * 128, 2)
"""Aave has two bits per user and reserve: the lower for borrowing, the higher for collateral."""


def _read(function: str, *args: object) -> Call:
    return Call(contract_address(), encode_call(NAME, function, *args))


def _words(output: bytes, count: int) -> tuple[int, ...]:
    return decode_output(["uint256"] * count, output[: 32 * count])


def epoch_read(owner: bytes) -> Call:
    """Return the read whose output `epoch_of` takes."""
    return _read("epochs", owner)


def epoch_of(output: bytes) -> int:
    """Return the epoch that an owner's new orders must have. It is 0 without the contract."""
    return int.from_bytes(output, "big")


def deployed_read() -> Call:
    """Return the read whose output `is_deployed` takes."""
    return epoch_read(contract_address())


def is_deployed(output: bytes) -> bool:
    """Return whether the output of `deployed_read` came from the contract."""
    return len(output) == 32


@dataclass(frozen=True, slots=True)
class Standing:
    """Why an order cannot be used, if so, and the asset units that its limits still allow."""

    problem: OrderProblem | None
    daily_left: int = 0
    total_left: int = 0


def standing_read(signed: SignedProtectOrder[Order]) -> Call:
    """Return the read whose output `standing` takes. It runs the code of an owner that has any."""
    terms = signed.order.terms
    return _read("standing", terms.owner, terms.epoch, digest(signed.order), signed.signature)


def standing(signed: SignedProtectOrder[Order], output: bytes, now: int) -> Standing:
    """Return an order's standing for an executor other than its owner, at a chain's time."""
    terms = signed.order.terms
    try:
        is_cancelled, is_signed, recent, spent = _words(output, 4)
    except ValueError:
        return Standing(OrderProblem.NOT_DEPLOYED)
    daily, total = max(terms.limits.daily - recent, 0), max(terms.limits.total - spent, 0)
    total = 0 if is_cancelled else total
    causes = {
        OrderProblem.EXPIRED: now > terms.until,
        OrderProblem.CANCELLED: is_cancelled,
        OrderProblem.BAD_SIGNATURE: not is_signed,
        OrderProblem.TOTAL_LIMIT: not total,
        OrderProblem.DAILY_LIMIT: not daily,
    }
    return Standing(next((cause for cause, holds in causes.items() if holds), None), daily, total)


@dataclass(frozen=True, slots=True)
class Available:
    """An order's funds in asset units.

    Args:
        balance: what the owner has.
        allowance: what the contract may take.
        withdrawable: the part of the balance that the pool or the vault can pay out now.
        problem: why nothing can be used, if so.
        is_estimate: the vault does not report its liquidity, so `withdrawable` is the balance.
    """

    balance: int
    allowance: int
    withdrawable: int
    problem: OrderProblem | None = None
    is_estimate: bool = False

    @property
    def usable(self) -> int:
        """The amount that the contract can take now, apart from the order's limits."""
        return 0 if self.problem else min(self.allowance, self.withdrawable)


def _morpho_market(order: Order) -> bytes:
    """Return the Morpho market whose collateral the order sells, or nothing."""
    sells = order.terms.funds.source == Source.COLLATERAL
    if isinstance(order, ProtectionOrder) and sells and order.loan.is_morpho:
        return order.loan.market
    return b""


def vault_v2_read(vault: bytes) -> Call:
    """Return a read that a Morpho Vault V2 answers. Such a vault's `maxWithdraw` is always 0."""
    return Call(vault, calldata("liquidityAdapter()"))


def funds_reads(order: Order) -> tuple[Call, ...]:
    """Return the reads whose outputs `available` takes. They work without the contract."""
    owner, funds, spender = order.terms.owner, order.terms.funds, contract_address()
    if funds.source == Source.NATIVE:
        return ()
    if market := _morpho_market(order):
        return (
            Call(funds.pool, calldata("position(bytes32,address)", market, owner)),
            Call(funds.pool, calldata("isAuthorized(address,address)", owner, spender)),
        )
    held = (
        Call(funds.approved_token, balance_of(owner)),
        Call(funds.approved_token, calldata("allowance(address,address)", owner, spender)),
    )
    if funds.source == Source.TOKEN:
        return held
    if funds.source == Source.SHARES:
        return (
            *held,
            Call(funds.share, calldata("maxWithdraw(address)", owner)),
            Call(funds.share, calldata("convertToAssets(uint256)", _SHARES)),
            vault_v2_read(funds.share),
        )
    return (
        *held,
        Call(funds.asset, balance_of(funds.share)),
        Call(funds.pool, calldata("getUserConfiguration(address)", owner)),
        Call(funds.pool, calldata("getReserveData(address)", funds.asset)),
        Call(funds.pool, calldata("getVirtualUnderlyingBalance(address)", funds.asset)),
    )


def available(order: Order, outputs: Sequence[bytes]) -> Available:
    """Return an order's funds. Ether counts as none, because only its sender can supply it."""
    try:
        balance, allowance, withdrawable, problem = _decode_funds(order, outputs)
    except ValueError:
        return Available(0, 0, 0, OrderProblem.UNREADABLE)
    is_estimate = (
        order.terms.funds.source == Source.SHARES and not withdrawable and bool(outputs[4])
    )
    withdrawable = balance if is_estimate else withdrawable
    amounts = {
        OrderProblem.NO_BALANCE: balance,
        OrderProblem.NO_ALLOWANCE: allowance,
        OrderProblem.ILLIQUID: withdrawable,
    }
    problem = problem or next((cause for cause, amount in amounts.items() if not amount), None)
    return Available(balance, allowance, withdrawable, problem, is_estimate)


def _decode_funds(
    order: Order, outputs: Sequence[bytes]
) -> tuple[int, int, int, OrderProblem | None]:
    funds = order.terms.funds
    if funds.source == Source.NATIVE:
        return 0, 0, 0, None
    if _morpho_market(order):
        collateral, (is_authorized,) = _words(outputs[0], 3)[2], _words(outputs[1], 1)
        return collateral, UNLIMITED if is_authorized else 0, collateral, None
    balance, allowance, *rest = (_words(output, 1)[0] for output in outputs[:4])
    if funds.source == Source.TOKEN:
        return balance, allowance, balance, None
    if funds.source == Source.SHARES:
        withdrawable, value = rest
        balance, allowance = (shares * value // _SHARES for shares in (balance, allowance))
        is_cheap = value * PRICE_SCALE < funds.min_share_price * _SHARES
        problem = OrderProblem.SHARE_PRICE if is_cheap else None
        return balance, min(allowance, UNLIMITED), min(balance, withdrawable), problem
    cash, user = rest
    configuration, *_, index, a_token = _words(outputs[4], 9)
    if outputs[5]:  # from version 3.1 on, tokens that were donated to the aToken do not count
        cash = min(cash, *_words(outputs[5], 1))
    backs_debt = user & _BORROWING and user >> (2 * index + 1) & 1
    causes = {
        OrderProblem.BAD_ORDER: a_token != int.from_bytes(funds.share, "big"),
        OrderProblem.PAUSED: configuration & (_ACTIVE | _PAUSED) != _ACTIVE,
        OrderProblem.IS_COLLATERAL: funds.source == Source.A_TOKEN and backs_debt,
    }
    problem = next((cause for cause, holds in causes.items() if holds), None)
    return balance, allowance, min(balance, cash), problem


def price_read(order: ProtectionOrder) -> Call:
    """Return the read whose output `price_of` takes."""
    loan = (order.loan.venue, order.loan.borrower, order.loan.market)
    return _read("price", loan, order.price_pool, order.terms.funds.asset, order.token)


def price_of(output: bytes) -> int:
    """Return the token units that `PRICE_SCALE` asset units are worth, or 0 without a price."""
    return int.from_bytes(output, "big") if len(output) == 32 else 0


@dataclass(frozen=True, slots=True)
class LastTransfer:
    """The count of an owner's transfers to one chain, and the last one's time, size and order."""

    count: int
    time: int
    amount: int
    digest: bytes


def last_transfer_read(order: BridgeOrder) -> Call:
    """Return the read whose output `last_transfer` takes."""
    return _read("last_transfer", order.terms.owner, order.destination)


def last_transfer(output: bytes) -> LastTransfer:
    """Return the last transfer of any of the owner's orders to the destination.

    Raises:
        ValueError: the output is not the contract's.
    """
    return LastTransfer(*decode_output(("uint256", "uint256", "uint256", "bytes32"), output))


def published(chain: ChainId, log: Log) -> SignedProtectOrder[ProtectionOrder] | None:
    """Return the usable order that a log announces. Its addresses may be anybody's contracts."""
    if log.address != contract_address() or log.topics[:1] != (PUBLISHED,):
        return None
    types = [abi_type(entry) for entry in artifact(NAME).entry("event", "Published")["inputs"][2:]]
    try:
        values, signature = decode_output(types, log.data)
        signed = SignedProtectOrder(protection_order(chain, values), signature)
    except ValueError:
        return None
    return signed if log.topics[2:] == (digest(signed.order),) else None


@dataclass(frozen=True, slots=True)
class Use:
    """One use of an order.

    Args:
        owner, digest, executor: whose order, which one, and who sent it.
        amount: what was repaid, supplied, bought beyond the debt, or sent into the bridge.
        spent: the asset units that count against the limits.
        fee: the executor's, plus the most that a bridge keeps.
        count: for a bridge order, the number of this transfer.
    """

    owner: bytes
    digest: bytes
    executor: bytes
    amount: int
    spent: int
    fee: int
    count: int = 0


def used(log: Log) -> Use | None:
    """Return the use that a log reports, or None for any other log."""
    if log.address != contract_address() or log.topics[:1] not in ((PROTECTED,), (BRIDGED,)):
        return None
    try:
        kind, owner, order, executor = log.topics
        numbers = _words(log.data, 4 if kind == BRIDGED else 3)
    except ValueError:
        return None
    return Use(owner[12:], order, executor[12:], *numbers)
