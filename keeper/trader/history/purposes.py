"""Name what each payment to a pool was for, and each payout from one.

A vault's event does not say, because keepers settle the sum of an account's results. They settle
them in the order in which they become final, so the history matches transfers to earlier causes in
that order. What no cause explains is the borrowing fee, which no contract knows.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from keeper.trader.history.fills import HistoryEntry
from keeper.trader.history.movements import BalanceMovement

DEBT = "debt"
CLOCK_ERROR_S = 15
"""A cause and its transfer are on different chains, whose clocks differ."""
MINOR_PERCENT = 3
"""A smaller part of a transfer is not named. The value of a token that pays is as uncertain."""


@dataclass(frozen=True, slots=True, order=True)
class TransferCause:
    """The µUSD that the account has owed since a time, or is owed if they are negative."""

    time: int
    name: str
    owed_uusd: int


def trade_causes(entries: Iterable[HistoryEntry]) -> Iterator[TransferCause]:
    """Yield the results and fees of some entries."""
    for entry in entries:
        if result := entry.realised_uusd:
            yield TransferCause(entry.time, "profit" if result > 0 else "loss", -result)
        if entry.fee_uusd:
            name = "liquidation bonus" if entry.kind == "liquidation" else "trading fee"
            yield TransferCause(entry.time, name, entry.fee_uusd)


def with_purposes(
    rows: Sequence[BalanceMovement],
    causes: Iterable[TransferCause],
    *,
    known_since: int,
    left_at: float,
) -> Iterator[BalanceMovement]:
    """Yield movements, which are given oldest first, with their purposes.

    Earlier causes than `known_since` may be missing. The account first asked to leave a pool at the
    time `left_at`.
    """
    later, unpaid = sorted(causes), list[TransferCause]()
    is_short = False
    for row in rows:
        if row.kind == "deposit" and is_short:
            unpaid = [
                replace(cause, name=DEBT) if cause.owed_uusd > 0 else cause for cause in unpaid
            ]
        while later and later[0].time <= row.time + CLOCK_ERROR_S:
            unpaid.append(later.pop(0))
        if row.value_uusd is None:
            yield row
            continue
        settled = -row.value_uusd - (row.discount_uusd or 0)
        is_short = settled > 0 and row.balance == 0
        parts, unpaid = _settle(unpaid, settled, is_short=is_short)
        if settled > 0:
            other = "borrowing fee" if row.time > known_since else "earlier losses or fees"
        else:
            other = "returned loan" if row.time >= left_at else "profit"
        parts[other] += max(0, abs(settled) - parts.total())
        names = (
            name for name, part in parts.most_common() if 100 * part > MINOR_PERCENT * abs(settled)
        )
        yield replace(row, purpose=" and ".join(names))


def _settle(
    unpaid: Sequence[TransferCause], settled: int, *, is_short: bool
) -> tuple[Counter[str], list[TransferCause]]:
    """Return the µUSD that a signed transfer pays of each cause, and the causes that remain.

    Keepers take all that is due, so a payment pays a cause in part only if it empties a balance. A
    pool can pay from several vaults.
    """
    side = 1 if settled > 0 else -1
    opposite = [cause for cause in unpaid if cause.owed_uusd * side < 0]
    room = abs(settled) + sum(abs(cause.owed_uusd) for cause in opposite)
    parts, left = Counter[str](), []
    for cause in (cause for cause in unpaid if cause.owed_uusd * side > 0):
        size = abs(cause.owed_uusd)
        is_covered = size * (100 - MINOR_PERCENT) <= room * 100
        part = size if is_covered else max(0, room) * (is_short or side < 0)
        parts[cause.name] += part
        room -= part
        if part < size and (is_short or cause.name != DEBT):  # an unpaid debt was written off
            left.append(replace(cause, owed_uusd=side * (size - part)))
    is_netted = parts.total() > abs(settled)
    return parts, sorted([*left, *([] if is_netted else opposite)])
