"""The steps from the price that a policy asks for to the bid that counts in a liquidation auction.

    asked ─▶ lowered to the bonus and the free bond ─▶ scaled with the bonus ─▶ lowered to the bond
             by the node                               by the rules, at the award

The node and the backtests take these steps, and `explain` and the log describe them. Amounts are in
µUSD, except for a free bond, which is in the bond's smallest unit.
"""

from collections.abc import Callable

import msgspec

from keeper.common.formulas.bond_locks import LockRules, lock_for, price_within
from keeper.common.formulas.second_price import scaled_bid


class SentBid(msgspec.Struct, frozen=True, array_like=True):
    """A bid as a node sends it.

    Args:
        asked: the policy's price.
        seen_bonus: the task's bonus when the policy decided.
        price: `asked`, lowered to that bonus and to what the free bond covers.
        is_fixed: whether it keeps its amount, instead of its share of the bonus.
    """

    asked: int
    seen_bonus: int
    price: int
    is_fixed: bool

    @property
    def named_bonus(self) -> int:
        """The bonus that the bid names for the rules. It is 0 in a fixed bid."""
        return 0 if self.is_fixed else self.seen_bonus

    def scaled_to(self, bonus: int) -> int:
        """Return what the bid comes to at the awarded bonus."""
        return scaled_bid(self.price, self.named_bonus, bonus)


def sent_bid(asked: int, seen_bonus: int, *, is_fixed: bool) -> SentBid:
    """Return the bid of a node whose free bond covers it."""
    return SentBid(asked, seen_bonus, min(asked, seen_bonus), is_fixed)


def within_bond(price: int, value: int, free: int, rules: LockRules) -> int | None:
    """Return a price, lowered to what a free bond covers; None if it cannot lock `value` at all."""
    covered = min(price, price_within(free, rules))
    return covered if lock_for(value, covered, rules) <= free else None


class BidSteps(msgspec.Struct, frozen=True):
    """A keeper's bid in one auction, with the awarded bonus and the amount at which it ranked."""

    sent: SentBid
    bonus: int
    counted: int

    @property
    def with_ample_bond(self) -> int:
        """The bid's amount in the auction, had the free bond covered it."""
        sent = self.sent
        return sent_bid(sent.asked, sent.seen_bonus, is_fixed=sent.is_fixed).scaled_to(self.bonus)

    def changes(self, usd: Callable[[int], str]) -> list[str]:
        """Return a phrase for each step that changed the bid by a cent or more, in order."""
        sent, scaled = self.sent, self.sent.scaled_to(self.bonus)
        seen, awarded = usd(sent.seen_bonus), usd(self.bonus)
        steps = (
            (min(sent.asked, sent.seen_bonus), "lowered to {}, the whole bonus"),
            (sent.price, "lowered to {}, which the free bond covered"),
            (
                scaled,
                "lowered to {}, the whole bonus at the award"
                if sent.is_fixed
                else f"scaled to {{}}, because the bonus went from {seen} to {awarded}",
            ),
            (self.counted, "lowered to at most {} at the award, by the limits on bond and awards"),
        )
        phrases, before = [], usd(sent.asked)
        for amount, phrase in steps:
            if usd(amount) != before:
                before = usd(amount)
                phrases.append(phrase.format(before))
        return phrases

    def describe(self, usd: Callable[[int], str]) -> str:
        """Return the asked price and its changes in sentences. `usd` formats an amount."""
        asked = f"{'a fixed ' if self.sent.is_fixed else ''}{usd(self.sent.asked)}"
        changes = ", and then ".join(self.changes(usd)) or "not changed"
        return f"The policy asked for {asked}. The bid was {changes}."
