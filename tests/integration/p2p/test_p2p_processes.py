"""Real processes on loopback form a mesh, and recover from a kill, a hang and a partition.

Every node knows only one bootstrap address, so each test also exercises peer exchange.
"""

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.peers.fleet import TICK_S, Fleet

pytestmark = pytest.mark.libp2p


@pytest.fixture(params=[4, 7])
def fleet(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(request.param, tmp_path)
    yield fleet
    fleet.stop()


@pytest.fixture
def four(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(4, tmp_path, followers=1)
    yield fleet
    fleet.stop()


def test_a_killed_member_rejoins_the_mesh_and_catches_up(fleet: Fleet) -> None:
    members = range(fleet.size)
    fleet.start_and_link(*members)
    fleet.until(lambda: fleet.reached(3, *members))
    fleet.order("signal", 2, signal.SIGKILL)
    others = [i for i in members if i != 2]
    before = fleet.top()
    fleet.until(lambda: fleet.reached(before + 2, *others))
    fleet.start_and_link(2)
    fleet.until(lambda: fleet.reached(before + 4, *members))
    fleet.check_one_chain()


def test_a_hung_peer_is_dropped_and_linked_again_when_it_resumes(four: Fleet) -> None:
    four.start_and_link(0, 1, 2, 3)
    four.until(lambda: four.reached(2, 0, 1, 2, 3))
    four.hang(3)
    four.order("signal", 3, signal.SIGCONT)
    four.wait_for_mesh()
    high = four.top()
    four.until(lambda: four.reached(high + 2, 0, 1, 2, 3))
    four.check_one_chain()


def test_partition_of_two_against_two_heals_into_one_chain(four: Fleet) -> None:
    members = range(4)
    four.start_and_link(*members)
    four.start(4)  # a follower
    four.until(lambda: four.reached(2, *members, 4))
    four.partition([0, 1], [2, 3])
    # A later view needs a vote from each side. The bound holds however long the test observes.
    last_view = max(four.states[i]["view"] for i in members)
    end = time.monotonic() + 5 * TICK_S
    four.until(lambda: all(four.states[i]["at"] > end for i in members))
    assert four.top() <= last_view, "two of four cannot decide"
    four.heal()
    four.until(lambda: four.reached(last_view + 2, *members, 4))
    four.check_one_chain()
