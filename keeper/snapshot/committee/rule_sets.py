"""Track which rule set each member runs, according to its observations.

Members of two releases derive different bytes. While neither release has a quorum, each would
reject the other's blocks at once, and the committee would skip views as fast as it can vote. A
member that knows its rules to lack a quorum therefore neither proposes nor rejects a block. A view
then lasts until its deadline, and a quorum of the other release is not disturbed.
"""

from keeper.settings.rules import RULE_SET


class MemberRuleSets:
    """The rule set in each member's last observation. It stays known while the member restarts."""

    def __init__(self, members: int, quorum: int) -> None:
        self._spare = members - quorum
        self.others: dict[int, int] = {}
        """Seat → its rule set, if that is not this release's; 0 if its release names none."""

    def note(self, seat: int, rule_set: int) -> None:
        """Record an observation that the member itself has sent or signed."""
        if rule_set == RULE_SET:
            self.others.pop(seat, None)
        else:
            self.others[seat] = rule_set

    @property
    def lacks_quorum(self) -> bool:
        """Whether too many members run other rules. The Byzantine members alone are too few."""
        return len(self.others) > self._spare
