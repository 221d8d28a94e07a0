"""A member's share of observations counts the newest blocks since its start."""

from types import SimpleNamespace

from keeper.network.epoch.observation_share import MIN_BLOCKS, WINDOW_BLOCKS, ObservationShare


def block(tick, *signers):
    return SimpleNamespace(tick=tick, observations=[SimpleNamespace(signer=at) for at in signers])


def test_the_share_ignores_blocks_before_the_start_and_forgets_old_ones():
    share = ObservationShare(3, after_tick=100)
    for tick in range(100 + MIN_BLOCKS):
        share.on_final(block(tick, 0, 1, 2))
    assert share.ppm is None
    for tick in range(200, 200 + WINDOW_BLOCKS):
        share.on_final(block(tick, 0, 1, 2 if tick % 4 else 3))
    assert share.ppm == 250_000
