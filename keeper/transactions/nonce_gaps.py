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
        unmined = [(task, observed) for task, observed in pairs if observed.receipt is None]
        gap: list[int] = []
        if unmined:
            last, observed = max(unmined, key=lambda pair: pair[0].nonce or 0)
            taken = observed.held_nonces | {task.nonce for task, _ in pairs}
            if observed.head > last.attempts[0].block:  # otherwise the endpoint may only lag
                below = range(observed.nonce, last.nonce or 0)[:MAX_IN_FLIGHT]
                gap = [nonce for nonce in below if nonce not in taken]
        if not gap:
            self._seen_at = None
            return []
        if self._seen_at is None:
            self._seen_at = observed.time
        return gap if observed.time - self._seen_at >= CONFIRM_S else []
