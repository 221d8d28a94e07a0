"""Explain why a liquidation or a rescue reverts.

Sources: Errors.sol of aave-v3-origin 3.6.0, whose custom errors replaced the numbers of earlier
versions, and ErrorsLib.sol of Morpho Blue 1.0.0.
"""

import re

from keeper.chain.port import Simulation
from keeper.common.hashing import keccak

HEALTHY = "the position is healthy again or was liquidated by another account"
_WRONG_COLLATERAL = "the pool does not let this collateral be seized"
_WRONG_DEBT = "the borrower no longer owes this token"
_CUSTOM_ERRORS = {
    keccak(f"{name}()".encode())[:4]: meaning
    for name, meaning in {
        "HealthFactorNotBelowThreshold": HEALTHY,
        "CollateralCannotBeLiquidated": _WRONG_COLLATERAL,
        "SpecifiedCurrencyNotBorrowedByUser": _WRONG_DEBT,
        "ReserveInactive": "a reserve is inactive",
        "ReservePaused": "a reserve is paused",
        "FlashloanDisabled": "the debt's reserve allows no flash loans",
        "MustNotLeaveDust": "the liquidation would leave less than the pool's minimum",
        "PriceOracleSentinelCheckFailed": "the pool stops liquidations after a sequencer outage",
        "LiquidationGraceSentinelCheckFailed": "a reserve is in its grace period after a pause",
    }.items()
}
_TEXTS = {
    b"45": HEALTHY,
    b"46": _WRONG_COLLATERAL,
    b"47": _WRONG_DEBT,
    b"position is healthy": HEALTHY,
    b"close: too little profit": "the sale returns too little",
}
_ERROR_SELECTOR = keccak(b"Error(string)")[:4]
_RESCUE_ERRORS = (
    ("InvalidAmount()", "26", "the amount is too small for the pool"),
    ("ReserveInactive()", "27", "the pool's reserve is inactive"),
    ("ReserveFrozen()", "28", "the pool's reserve is frozen"),
    ("ReservePaused()", "29", "the pool's reserve is paused"),
    ("NotEnoughAvailableUserBalance()", "32", "the deposit is smaller than the withdrawal"),
    ("HealthFactorLowerThanLiquidationThreshold()", "35", "the health factor would be below 1"),
    ("NoDebtOfSelectedType()", "39", _WRONG_DEBT),
    ("SupplyCapExceeded()", "51", "the pool's supply cap is reached"),
    ("LtvValidationFailed()", "57", "collateral with a loan-to-value of zero must leave first"),
    ("FlashloanDisabled()", "91", "the debt's reserve allows no flash loans"),
    ("NotEnoughLiquidity()", "", "the vault's markets lack the cash for the withdrawal"),
    ("ERC4626ExceededMaxWithdraw(address,uint256,uint256)", "", "the vault pays out less now"),
    ("EnforcedPause()", "", "the token or the vault is paused"),
    ("ERC20InsufficientBalance(address,uint256,uint256)", "", "a token balance is too small"),
    ("ERC20InsufficientAllowance(address,uint256,uint256)", "", "an allowance is too small"),
)
"""Each error's signature, its number in earlier Aave pools, and its meaning. Those without a number
are MetaMorpho's and OpenZeppelin's. Morpho Blue's errors are readable texts."""
_RESCUE_MEANINGS = {
    key: f"{meaning} ({signature.partition('(')[0]})"
    for signature, number, meaning in _RESCUE_ERRORS
    for key in (keccak(signature.encode())[:4].hex(), number)
}
_ERROR_KEY = re.compile(r"\b0x([0-9a-f]{8})(?:[0-9a-f]{64})*\b|revert(?:ed)?:? (\d\d)$")


def explain_rescue_revert(cause: str) -> str:
    """Return the meaning of the error in a `Simulation.cause`, or that text if it is unknown."""
    found = _ERROR_KEY.search(cause)
    return _RESCUE_MEANINGS.get(found[1] or found[2], cause) if found else cause


def is_venue_refusal(reason: str) -> bool:
    """Return whether a text ends with an error of the venue, which no sale route causes."""
    return reason.endswith(tuple(_CUSTOM_ERRORS.values()))


def explain_revert(simulation: Simulation) -> str:
    """Return the meaning of a known error, and otherwise the endpoint's own text."""
    data = simulation.output
    if data[:4] == _ERROR_SELECTOR:
        return _TEXTS.get(data[68 : 68 + int.from_bytes(data[36:68])], simulation.reason)
    return _CUSTOM_ERRORS.get(data[:4], simulation.reason)
