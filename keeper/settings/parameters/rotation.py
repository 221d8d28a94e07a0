"""Parameters of committee rotation.

Rotation replaces the committee between epochs, after the new members have generated their threshold
key.
"""

from dataclasses import dataclass

from keeper.common.storage.codec import OmitDefault


@dataclass(frozen=True, slots=True)
class RotationParameters:
    """Parameters of committee rotation (docs/explanation/epochs.md). Times are in ticks.

    Args:
        seats: the maximum committee size.
        epoch_ticks: the minimum length of an epoch, so that a keeper can catch up.
        settle_ticks: how long the candidate committee must be stable before key generation starts.
        ceremony_ticks: the timeout of key generation, far longer than its four message rounds.
        barred_ticks: how long a keeper that missed key generation is excluded from selection.
        admitted: the first list of members, or the last that a proposal gave. Without one, the
            first committee is the list. A quorum can add and remove keepers since.
    """

    seats: int
    epoch_ticks: int
    settle_ticks: int
    ceremony_ticks: int
    barred_ticks: int
    admitted: OmitDefault[tuple[bytes, ...]] = ()

    def admits(self, keeper: bytes) -> bool:
        """Return whether a keeper may be in the first committee."""
        return not self.admitted or keeper in self.admitted
