"""Tell the gains that keepers will transfer from those that can be too small for a transfer.

A pool pays from the vaults that hold its tokens, and each vault's chain has a smallest transfer.
"""

from dataclasses import replace

from keeper.common.amounts import dollars
from keeper.trader.account.figures import with_result
from keeper.trader.account.sealed import Missing
from keeper.trader.account.statement import Statement

MIN_NAMED_GAIN = 10_000
"""A cent, in µUSD."""


def smallest_transfer(statement: Statement) -> int:
    """Return the µUSD from which keepers make a transfer on every chain."""
    parameters = statement.sealed.parameters
    chains = parameters.margin.chains
    return max([parameters.clearing.transfer_minimum, *(at.transfer_minimum for at in chains)])


def due_gain_text(statement: Statement) -> str:
    """Name the gains that are large enough for a transfer, if there are any."""
    gain = sum(one for one in _gains(statement) if one >= smallest_transfer(statement))
    return f"an unsettled gain of {dollars(gain)}" if gain >= MIN_NAMED_GAIN else ""


def small_gain_text(statement: Statement) -> str:
    """Say why the other gains may not be paid, if there are any."""
    least = smallest_transfer(statement)
    gain = sum(one for one in _gains(statement) if one < least)
    if gain < MIN_NAMED_GAIN:
        return ""
    return (
        f"a gain of {dollars(gain)} is unpaid, and may be too small for a transfer: if no balance"
        f" has it once the last trade is final, it waits until it has grown to {dollars(least)}"
    )


def with_omitted_gains(reading: Statement, most_uusd: int) -> Statement:
    """Return a reading with the small gains that it may lack, up to some µUSD.

    Only keepers know unsettled results, and each venue can owe such a gain for good.
    """
    gain = min(smallest_transfer(reading) * len(reading.traded), most_uusd)
    chain = next((chain for chain, vaults in reading.vaults.items() if vaults), None)
    if Missing.DEBTS not in reading.unknown or chain is None or gain <= 0:
        return reading
    legs = with_result(reading.engine, reading.legs, reading.vaults, chain, gain)
    return replace(reading, legs=legs).estimated()


def _gains(statement: Statement) -> list[int]:
    """Return the unsettled gain at each venue that has one."""
    return [leg.quote for leg in statement.legs if not leg.size and leg.quote > 0]
