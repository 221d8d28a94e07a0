"""A minority of members cannot move the cut or the prices."""

from keeper.chain.index.observation import ObservationBody, SeenHead, SeenPrice
from keeper.common.units import ChainId
from keeper.settings.network import ChainSpec, Feed, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.cut import choose_cut
from keeper.snapshot.decisions import AgreedPrice, AttachedObservation, CutBlock
from keeper.snapshot.prices import agree_prices, max_ages_by_market

CHAIN = ChainId(1)
MARKET = b"ETH-USD".ljust(32, b"\0")
QUICK = Feed(MARKET, bytes(20))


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


def prices(
    answers: list[int], ages_s: list[int], parent: int | None = None, heartbeat_s: int = 0
) -> AgreedPrice | None:
    observed = [
        AttachedObservation(
            member,
            bytes(20),
            ObservationBody(1, (), (SeenPrice(MARKET, answer, 1_000 - age),)),
        )
        for member, (answer, age) in enumerate(zip(answers, ages_s, strict=True))
    ]
    before = {} if parent is None else {MARKET: AgreedPrice(MARKET, parent, stale=False)}
    feeds = (Feed(MARKET, bytes(20), heartbeat_s),)
    chains = (ChainSpec(CHAIN, (), feeds=feeds), ChainSpec(ChainId(2), (), feeds=(QUICK,)))
    network = NetworkSpec(bytes(32), 0, 1_000, CHAIN, chains, rule_set=RULE_SET)
    ages_ms = max_ages_by_market(network, oracle_age_s=60)
    agreed = agree_prices(ages_ms, before, observed, quorum=3, now_ms=1_000_000)
    return agreed.get(MARKET)


def test_the_lower_median_of_fresh_answers() -> None:
    assert prices([10, 20, 30, 40], [0, 0, 0, 0]) == AgreedPrice(MARKET, 20, stale=False)


def test_a_byzantine_member_cannot_move_the_median_outside_honest_answers() -> None:
    assert prices([100, 101, 102, 10**15], [0, 0, 0, 0]) == AgreedPrice(MARKET, 101, stale=False)


def test_fewer_than_a_quorum_of_fresh_answers_is_stale() -> None:
    assert prices([10, 20, 30], [0, 0, 61], parent=15) == AgreedPrice(MARKET, 15, stale=True)
    assert prices([10, 20, 30], [0, 0, 61]) is None


def test_a_deviation_feed_is_fresh_until_its_heartbeat() -> None:
    still = [0, 600, 660, 660]
    assert prices([20] * 4, still, heartbeat_s=600) == AgreedPrice(MARKET, 20, stale=False)
    late = prices([20] * 4, [0, 600, 661, 661], parent=15, heartbeat_s=600)
    assert late == AgreedPrice(MARKET, 15, stale=True)


def test_a_price_from_the_future_is_not_fresh() -> None:
    assert prices([10, 20, 30], [0, 0, -16], parent=15) == AgreedPrice(MARKET, 15, stale=True)
