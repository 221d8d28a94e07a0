"""Sealing recovers from a stall when every message costs processing time."""

import pytest

from p2p.frost import signer
from p2p.frost.messages import SignRequest, WantNonces
from tests.support.signing.net import Net, UnboundedSigner


def loaded(t=4, n=5, **more):
    return Net(t, n, processing_s=0.010, delay=(0.02, 0.02), **more)


@pytest.mark.parametrize(("t", "n", "stall_s"), [(4, 5, 30), (3, 4, 90), (5, 7, 10)])
@pytest.mark.slow
def test_sealing_is_current_and_the_backlog_is_drained_15_s_after_a_stall(t, n, stall_s):
    recovery = loaded(t, n).stall(stall_s, 18)
    assert recovery.current_s <= 15
    assert recovery.drained_s <= 15


@pytest.mark.slow
def test_the_simulator_finds_the_collapse_of_a_signer_without_a_retry_budget():
    recovery = loaded(kind=UnboundedSigner).stall(10, 18)
    assert recovery.current_s > 15


def test_traffic_during_a_stall_does_not_grow_with_the_backlog():
    net = loaded()
    net.stall(40, 0)
    for member in range(5):
        sent = [m for sender, _, m in net.sent if sender == member]
        led = 80 // 5
        steps = led + signer.RETRIES_BURST + 40 * signer.RETRIES_PER_S
        assert sum(isinstance(m, SignRequest) for m in sent) <= 4 * steps
        assert sum(isinstance(m, WantNonces) for m in sent) <= 4 * 10
