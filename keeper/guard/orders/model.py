"""The orders' fields, and the contract's arithmetic of fees and slippage. Field names are stored.

The fields are in the order of the contract's structs. A constructor raises `ValueError` for an
order that the contract would always refuse, or that would send funds where nobody receives them.
"""

from dataclasses import dataclass
from enum import IntEnum

from keeper.common.units import PPM, ChainId, ceil_div

ZERO = bytes(20)
UNLIMITED = 2**256 - 1
ANY_HEALTH = 2**64 - 1
"""As `below_ppm` or `above_ppm`, it lifts that limit."""
PRICE_SCALE = 10**36
MAX_EXECUTORS, MAX_SIGNATURE, MAX_HOOK = 4, 1792, 128
DEFAULT_FEE_CAP_PPM = 20_000


class Source(IntEnum):
    """Where the funds are. `NATIVE` is ether that the sender attaches, which the contract wraps."""

    TOKEN = 0
    A_TOKEN = 1
    SHARES = 2
    COLLATERAL = 3
    NATIVE = 4


class OrderAction(IntEnum):
    """The action of a protection order. `CLOSE` also sells beyond the debt, and pays the owner."""

    REPAY = 0
    SUPPLY = 1
    CLOSE = 2


class BridgeKind(IntEnum):
    """The bridge of a bridge order."""

    CCTP = 0
    ACROSS = 1


def _require(holds: bool, message: str) -> None:
    if not holds:
        raise ValueError(message)


def _validate_addresses(*, optional: bool = False, **addresses: bytes) -> None:
    for name, value in addresses.items():
        _require(len(value) == len(ZERO), f"an order's {name} must be an address of 20 bytes")
        _require(optional or value != ZERO, f"an order's {name} must not be the zero address")


def _validate_numbers(maximum: int = UNLIMITED, **numbers: int) -> None:
    for name, value in numbers.items():
        _require(0 <= value <= maximum, f"an order's {name} must be between 0 and {maximum}")


@dataclass(frozen=True, slots=True)
class Funds:
    """The funds that an order may take.

    Args:
        source: where they are.
        asset: the token, or the underlying token of `share`.
        share: the aToken or the ERC-4626 vault.
        pool: the aToken's Aave pool. For collateral it is the loan's venue.
        min_share_price: asset units per `PRICE_SCALE` units of a vault's shares. A withdrawal
            rounds against the owner, so it must be somewhat below the current price.
    """

    source: Source
    asset: bytes
    share: bytes = ZERO
    pool: bytes = ZERO
    min_share_price: int = 0

    def __post_init__(self) -> None:
        source = self.source
        _validate_addresses(asset=self.asset)
        _validate_addresses(
            optional=source not in (Source.A_TOKEN, Source.SHARES), share=self.share
        )
        _validate_addresses(
            optional=source not in (Source.A_TOKEN, Source.COLLATERAL), pool=self.pool
        )
        _validate_numbers(min_share_price=self.min_share_price)
        _require(
            self.share == ZERO or source not in (Source.TOKEN, Source.NATIVE),
            "funds in a wallet have no aToken or vault",
        )

    @property
    def approved_token(self) -> bytes:
        """The token of which the contract needs an allowance."""
        return self.asset if self.share == ZERO else self.share


@dataclass(frozen=True, slots=True)
class OrderLimits:
    """How much an order may take, and the cap of its fees.

    Args:
        daily: asset units in any 24 hours, fees and slippage included.
        total: the same, over all uses.
        fee_fixed, fee_ppm: the fee of one use, in the token that is repaid, supplied or bridged.
        fee_cap_ppm: caps the whole fee, so that many small uses cannot multiply the fixed part.
    """

    daily: int
    total: int
    fee_fixed: int = 0
    fee_ppm: int = 0
    fee_cap_ppm: int = DEFAULT_FEE_CAP_PPM

    def __post_init__(self) -> None:
        _validate_numbers(daily=self.daily, total=self.total, fee_fixed=self.fee_fixed)
        _validate_numbers(PPM, fee_ppm=self.fee_ppm, fee_cap_ppm=self.fee_cap_ppm)

    def max_fee(self, amount: int) -> int:
        """Return the highest fee for one use."""
        return min(self.fee_fixed + amount * self.fee_ppm // PPM, amount * self.fee_cap_ppm // PPM)

    @property
    def worst_fee_ppm(self) -> int:
        """The highest share of an amount that fees can take, however the amount is split."""
        return self.fee_cap_ppm if self.fee_fixed else min(self.fee_ppm, self.fee_cap_ppm)


@dataclass(frozen=True, slots=True)
class Terms:
    """The fields that every order has.

    Args:
        chain: where the order is used. It is signed as part of the EIP-712 domain.
        owner: signs and pays.
        executors: the accounts that may use the order; empty allows any.
        funds: what it may take.
        limits: how much, and for which fee.
        until: its expiry, in unix seconds.
        epoch: the owner's current one.
        salt: distinguishes orders that are otherwise equal.
    """

    chain: ChainId
    owner: bytes
    executors: tuple[bytes, ...]
    funds: Funds
    limits: OrderLimits
    until: int
    epoch: int = 0
    salt: int = 0

    def __post_init__(self) -> None:
        _validate_addresses(owner=self.owner)
        _require(
            len(self.executors) <= MAX_EXECUTORS,
            f"an order can name at most {MAX_EXECUTORS} executors",
        )
        for executor in self.executors:
            _validate_addresses(executor=executor)
        _validate_numbers(chain=self.chain, until=self.until, epoch=self.epoch, salt=self.salt)

    def allows(self, executor: bytes) -> bool:
        """Return whether an account may use the order."""
        return not self.executors or executor in (self.owner, *self.executors)


@dataclass(frozen=True, slots=True)
class Loan:
    """A borrower's account at an Aave v3 pool, or in one `market` of Morpho Blue."""

    venue: bytes
    borrower: bytes
    market: bytes = bytes(32)

    def __post_init__(self) -> None:
        _validate_addresses(venue=self.venue, borrower=self.borrower)
        _require(len(self.market) == 32, "a Morpho market's id must have 32 bytes")

    @property
    def is_morpho(self) -> bool:
        """Whether the venue is Morpho Blue."""
        return any(self.market)


@dataclass(frozen=True, slots=True)
class ProtectionOrder:
    """An order to repay a loan or to add collateral.

    Args:
        terms: the owner, the funds and the limits.
        token: what is repaid or supplied.
        below_ppm: the order applies only below this health factor.
        above_ppm: the health factor must not end above this.
        slippage_ppm: what the token may cost above the oracle price, a flash loan's fee included.
        price_pool: the Aave pool whose oracle sets that price; zero for the Morpho market's oracle.
        stop_price: unless 0, the order applies only at or below this many token units per
            `PRICE_SCALE` asset units.
    """

    terms: Terms
    loan: Loan
    action: OrderAction
    token: bytes
    below_ppm: int
    above_ppm: int
    slippage_ppm: int = 0
    price_pool: bytes = ZERO
    stop_price: int = 0

    def __post_init__(self) -> None:
        funds, loan = self.terms.funds, self.loan
        _validate_addresses(token=self.token)
        _validate_addresses(optional=loan.is_morpho or not self.swaps, price_pool=self.price_pool)
        _validate_numbers(ANY_HEALTH, below_ppm=self.below_ppm, above_ppm=self.above_ppm)
        _validate_numbers(PPM, slippage_ppm=self.slippage_ppm)
        _validate_numbers(stop_price=self.stop_price)
        if funds.source != Source.COLLATERAL:
            _require(self.action != OrderAction.CLOSE, "only a sale of collateral can close a loan")
            return
        _require(self.action != OrderAction.SUPPLY, "a sale of collateral cannot add collateral")
        _require(loan.borrower == self.terms.owner, "only the borrower can sell the collateral")
        _require(funds.pool == loan.venue, "the collateral must be at the loan's venue")
        _require(
            (funds.share == ZERO) == loan.is_morpho,
            "collateral has an aToken at Aave, and none at Morpho",
        )

    @property
    def swaps(self) -> bool:
        """Whether the funds must be swapped for the token."""
        return self.terms.funds.asset != self.token

    def max_spend(self, amount_with_fee: int, price: int) -> int:
        """Return the asset units that the contract allows for token units, at the oracle price."""
        return amount_with_fee * (PPM + self.slippage_ppm) * (PRICE_SCALE // PPM) // price

    def cost_of(self, spent: int) -> int:
        """Return the most of these asset units that can go to fees and slippage."""
        pays_slippage = self.swaps or self.terms.funds.source == Source.COLLATERAL
        slippage_ppm = self.slippage_ppm if pays_slippage else 0
        markup = (PPM + self.terms.limits.worst_fee_ppm) * (PPM + slippage_ppm)
        return spent - spent * PPM * PPM // markup

    @property
    def max_cost(self) -> int:
        """The asset units that fees and slippage can cost over all uses."""
        return self.cost_of(self.terms.limits.total)


@dataclass(frozen=True, slots=True)
class BridgeOrder:
    """An order to move funds to the owner on another chain.

    Args:
        terms: the owner, the funds and the limits.
        kind: the bridge.
        bridge: CCTP's TokenMessengerV2, or Across's SpokePool.
        destination: the chain that receives the funds.
        min_amount: of one transfer.
        domain: CCTP's number for the destination.
        output_token: the token that Across delivers. It must have the asset's decimals.
        forwarder, hook: with CCTP, a contract that receives the funds, and its instructions.
    """

    terms: Terms
    kind: BridgeKind
    bridge: bytes
    destination: ChainId
    min_amount: int
    domain: int = 0
    output_token: bytes = ZERO
    forwarder: bytes = ZERO
    hook: bytes = b""

    def __post_init__(self) -> None:
        is_cctp = self.kind == BridgeKind.CCTP
        _validate_addresses(bridge=self.bridge)
        _validate_addresses(optional=is_cctp, output_token=self.output_token)
        _validate_addresses(optional=not self.hook, forwarder=self.forwarder)
        _validate_numbers(destination=self.destination, min_amount=self.min_amount)
        _validate_numbers(2**32 - 1, domain=self.domain)
        _require(bool(self.terms.executors), "a bridge order must name its executors")
        _require(self.destination != self.terms.chain, "a bridge order must lead to another chain")
        _require(
            self.terms.funds.source < Source.COLLATERAL,
            "a bridge order takes a token, an aToken or a vault's shares",
        )
        _require(len(self.hook) <= MAX_HOOK, f"a hook can have at most {MAX_HOOK} bytes")
        _require(
            self.forwarder == ZERO or (is_cctp and bool(self.hook)),
            "a forwarder needs CCTP and a hook",
        )

    def cost_of(self, spent: int) -> int:
        """Return the most of these asset units that can go to the executor and the bridge."""
        return ceil_div(spent * self.terms.limits.worst_fee_ppm, PPM)

    @property
    def max_cost(self) -> int:
        """The asset units that fees can cost over all uses."""
        return self.cost_of(self.terms.limits.total)


Order = ProtectionOrder | BridgeOrder


@dataclass(frozen=True)
class SignedProtectOrder[OrderT_co: Order]:
    """An order and its owner's signature, which is empty if the owner presigned it or sends it."""

    order: OrderT_co
    signature: bytes = b""

    def __post_init__(self) -> None:
        _require(
            len(self.signature) <= MAX_SIGNATURE,
            f"the signature has {len(self.signature)} bytes, and the limit is {MAX_SIGNATURE};"
            " accept the order by a transaction instead",
        )
