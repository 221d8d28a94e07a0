"""A minority of members cannot move the cut."""

from keeper.chain.index.observation import ObservationBody, SeenHead
from keeper.common.units import ChainId
from keeper.snapshot.cut import choose_cut
from keeper.snapshot.decisions import AttachedObservation, CutBlock

CHAIN = ChainId(1)


def head(number: int, salt: int = 0) -> SeenHead:
    return SeenHead(CHAIN, number, bytes([number, salt]) * 16, bytes(32), number)


def observations(*rows: list[SeenHead]) -> list[AttachedObservation]:
    return [
        AttachedObservation(member, bytes([member]) * 20, ObservationBody(1, tuple(heads)))
        for member, heads in enumerate(rows)
    ]


def cut(observed: list[AttachedObservation], parent: int | None = None) -> int | None:
    before = {}
    if parent is not None:
        parent_head = head(parent)
        before = {
            CHAIN: CutBlock(
                CHAIN,
                parent_head.number,
                parent_head.hash,
                parent_head.account_root,
                parent_head.timestamp,
            )
        }
    chosen = choose_cut([CHAIN], before, observed, faults=1, quorum=3)
    return chosen[CHAIN].number if CHAIN in chosen else None


def test_the_cut_is_the_highest_block_that_enough_members_report_and_have_reached() -> None:
    assert (
        cut(observations([head(7), head(8), head(9)], [head(7), head(8)], [head(8)], [head(9)]))
        == 8
    )


def test_one_member_alone_cannot_move_the_cut() -> None:
    assert cut(observations([head(99)], [head(7)], [head(7)], [head(7)])) == 7


def test_a_minority_ahead_waits_for_a_quorum_of_heights() -> None:
    assert cut(observations([head(9)], [head(9)], [head(7)])) is None
    assert cut(observations([head(8), head(9)], [head(8), head(9)], [head(8)])) == 8


def test_the_cut_never_goes_back() -> None:
    assert cut(observations([head(5)], [head(5)], [head(5)]), parent=6) == 6


def test_conflicting_blocks_of_one_height_stop_the_chain() -> None:
    rows = observations([head(8)], [head(8)], [head(8, 1)], [head(8, 1)])
    assert cut(rows, parent=6) == 6
