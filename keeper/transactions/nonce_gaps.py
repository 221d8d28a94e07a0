"""Find the nonces that a chain has lost, for example with a final block that it reverted.

No later transaction of the account can be mined until they are used again. The sender fills them
with self-transfers, because the lost transactions were made for a state that no longer exists.
"""

from collections.abc import Sequence

from keeper.transactions.ledger import LedgerTask
from keeper.transactions.lifecycle import MAX_IN_FLIGHT, ChainObservation

CONFIRM_S = 10
"""A gap must last this long on the chain's clock, so that one old answer fills nothing."""


class NonceGaps:
    """Watches one account for unused nonces below its pending transactions."""

    def __init__(self) -> None:
        self._seen_at: int | None = None

    def confirmed(self, pairs: Sequence[tuple[LedgerTask, ChainObservation]]) -> list[int]:
        """Return the next nonces to fill, given the observations of a round."""
        if not (gap := _unused_nonces(pairs)):
            self._seen_at = None
            return []
        now = pairs[0][1].time
        if self._seen_at is None:
            self._seen_at = now
        return gap if now - self._seen_at >= CONFIRM_S else []


def _unused_nonces(pairs: Sequence[tuple[LedgerTask, ChainObservation]]) -> list[int]:
    unmined = [(task, observed) for task, observed in pairs if observed.receipt is None]
    if not unmined:
        return []
    last, observed = max(unmined, key=lambda pair: pair[0].nonce or 0)
    if observed.head <= last.attempts[0].block:  # the endpoint may only lag
        return []
    taken = observed.held_nonces | {task.nonce for task, _ in pairs}
    below = range(observed.nonce, last.nonce or 0)[:MAX_IN_FLIGHT]
    return [nonce for nonce in below if nonce not in taken]
