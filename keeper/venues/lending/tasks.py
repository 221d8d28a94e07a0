"""Track the tasks of a lending venue's liquidatable positions, and learn how their acts end."""

from collections.abc import Callable, Iterable, Sequence

from keeper.chain.port import BlockRef
from keeper.common.legs import Leg
from keeper.common.plan import Step
from keeper.common.units import PPM
from keeper.venues.lending.attempts import Attempts
from keeper.venues.port import OpenTasks, bytes_arg, int_arg
from keeper.venues.reverts import HEALTHY, is_venue_refusal
from keeper.venues.swaps.collateral_sales import Pair, Sales
from policies.api import Account


def loan_row(account: bytes, health_ppm: int, legs: Iterable[Leg]) -> Account:
    """Return a loan as a policy sees it. The three margin requirements do not apply to it."""
    packed, equity = b"".join(leg.pack() for leg in legs), health_ppm - PPM
    return Account(account, equity, imr=0, mmr=0, requirement=0, health_ppm=health_ppm, legs=packed)


class LendingTasks:
    """The positions that were examined and are still liquidatable.

    Args:
        place: identifies the market, so that the task ids of two markets differ.
        account: returns the id under which a position's key is shown to the policy.
        sales: learns which routes fail.
        on_retry: called when a position deserves another attempt.
    """

    def __init__(
        self,
        place: bytes,
        account: Callable[[bytes], bytes],
        sales: Sales | None = None,
        on_retry: Callable[[], None] = lambda: None,
    ) -> None:
        self.ids, self.attempts = OpenTasks(place), Attempts()
        self.keys: dict[bytes, bytes] = {}
        """The key of each such position, by its account id."""
        self.now_s = 0
        """The time of the last examined block."""
        self._account, self._sales, self._on_retry = account, sales, on_retry

    def open(self, key: bytes, at: BlockRef) -> bytes:
        """Return the id of a position's task, which is opened at a block if it is new."""
        self.keys[self._account(key)] = key
        return self.ids.id_of(key, at)

    def leave(self, key: bytes, reason: str) -> None:
        """Record why a liquidatable position is not offered to the policy."""
        self.keys[self._account(key)] = key
        self.attempts.note(key, reason)

    def close_healthy(self, is_liquidatable: Callable[[bytes], bool]) -> None:
        """Forget the positions that are healthy again."""
        for account, key in list(self.keys.items()):
            if not is_liquidatable(key):
                del self.keys[account]
                self.attempts.forget(key)
                self.ids.close(key)

    def note_success(self, steps: Sequence[Step]) -> None:
        """Record an act that succeeded, or whose simulation did in a mode that sends nothing."""
        if self._sales is not None and len(steps) > 1:
            self._sales.note_result(*sale_of(steps), succeeded=True)
        if key := self.keys.get(bytes_arg(steps[0], "account")):
            self.attempts.succeeded(key)

    def note_failure(
        self, steps: Sequence[Step], block: int, reason: str, *, reverted: bool, simulated: bool
    ) -> None:
        """Record a failed act. After a revert, the position's next offer differs if it can.

        The act was decided on `block`. `simulated` says that the failure is that of its simulation.
        """
        arguments = dict(steps[0].args)
        debt, collateral = arguments.get("market"), arguments.get("collateral")
        combination = None
        if (
            reverted
            and reason != HEALTHY
            and isinstance(debt, bytes)
            and isinstance(collateral, bytes)
        ):
            combination = debt, collateral
            if self._sales is not None and len(steps) > 1 and not is_venue_refusal(reason):
                self._sales.note_revert(*sale_of(steps), block, simulated=simulated)
        if key := self.keys.get(bytes_arg(steps[0], "account")):
            self.attempts.failed(key, combination, reason, self.now_s)
            self._on_retry()

    def note_declined(self, account: bytes, reason: str) -> None:
        """Record why the policy does not liquidate a position of a confirmed view."""
        if (key := self.keys.get(account)) and self.attempts.declined(key, reason):
            self._on_retry()

    def note_state(self, account: bytes, reason: str) -> None:
        """Record why a position is still liquidatable although nothing has failed."""
        if key := self.keys.get(account):
            self.attempts.note(key, reason)


def sale_of(steps: Sequence[Step]) -> tuple[Pair, int]:
    """Return the pair and the amount of an act's sale."""
    sale = steps[1]
    return (bytes_arg(sale, "asset_in"), bytes_arg(sale, "asset_out")), int_arg(sale, "amount")
