"""Why an order cannot be used: the contract's revert reasons, and what reading its funds shows."""

from enum import StrEnum


class OrderProblem(StrEnum):
    """A cause. The value of one that the contract reports is its reason, after "protect: "."""

    sentence: str

    def __new__(cls, value: str, sentence: str = "") -> OrderProblem:
        """Attach the sentence for users."""
        member = str.__new__(cls, value)
        member._value_, member.sentence = value, sentence
        return member

    EXPIRED = "expired", "the order has expired"
    CANCELLED = "cancelled", "the owner has cancelled the order"
    BAD_SIGNATURE = "invalid signature", "the signature is not the owner's on this chain"
    WRONG_EXECUTOR = "wrong executor", "the order does not name this keeper as an executor"
    DEADLINE = "deadline passed", "the transaction was mined after its quote had expired"
    DAILY_LIMIT = "daily limit exceeded", "the order's daily limit is too low or used up"
    TOTAL_LIMIT = "total limit exceeded", "the order's total limit is too low or used up"
    HEALTHY = "healthy", "the health factor is not below the order's bound"
    INSOLVENT = "insolvent", "the debt exceeds the collateral, so only the owner can use the order"
    ABOVE_STOP = "price above the stop", "the price is above the order's stop price"
    NOTHING_TO_DO = "nothing to do", "the loan does not owe that amount of the order's token"
    NO_RISE = "health factor did not rise", "using the order would not raise the health factor"
    TOO_HIGH = "health factor too high", "the health factor would end above the order's bound"
    OTHER_DEBT = "other debt remains", "a sale beyond the debt needs all other debt to be repaid"
    SLIPPAGE = "slippage exceeded", "the swap costs more than the order or its quote allows"
    NO_SWAPS = "no swaps", "the funds are another token, and the transaction has no swap"
    FEE = "fee too high", "the fees are above the order's cap"
    TOO_SMALL = "amount too small", "the amount is below the order's minimum"
    RACE = "another transfer came first", "another transfer to that chain came first"
    SHARE_PRICE = "share price too low", "the vault's share price is below the order's minimum"
    IS_COLLATERAL = (
        "funds are collateral",
        "the deposit is the collateral of its owner's loan there",
    )
    SHORT_FUNDS = "funds fell short", "the token or the vault delivered less than was taken"
    BAD_ORDER = "invalid order", "the order's fields do not fit together"
    CALLBACK = "unexpected callback", "the flash lender did not call back as expected"
    WRONG_TOKEN = "not the market's token", "the order names a token that the market does not have"

    NOT_DEPLOYED = "not deployed", "the contract Protect is not deployed on this chain"
    UNREADABLE = "unreadable", "the order's token, pool or vault does not answer"
    NO_ALLOWANCE = "no allowance", "the owner has not approved the funds, or the approval is spent"
    NO_BALANCE = "no balance", "the owner holds none of the order's funds"
    ILLIQUID = "illiquid", "nothing can be withdrawn from the pool or the vault now"
    PAUSED = "paused", "the pool has paused the order's token"


def problem_of(revert_text: str) -> OrderProblem | None:
    """Return the contract's reason in a revert message, or None if another contract reverted."""
    for problem in OrderProblem:
        if f"protect: {problem}" in revert_text or f"loans: {problem}" in revert_text:
            return problem
    return None
