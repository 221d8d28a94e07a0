"""Golden traces of a committee of four, stored in tests/traces. `--update` regenerates them.

Links take 20 to 80 ms, and a tick begins every half second.
"""

import inspect
import textwrap
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path

import pytest

from tests.simulation.byzantine.equivocator import Equivocator
from tests.support.consensus.cluster import Cluster, NetworkFaults
from tests.support.consensus.trace import LINKS, Transcript, transcript_of

TRACES = Path(__file__).parents[2] / "traces"


def quiet() -> str:
    """Nothing goes wrong: a block a tick, final two votes later."""
    return transcript_of(1, lambda cluster, _: cluster.run(1.9))


def silent_leader() -> str:
    """A member dies. The others wait for its first view, then not any more."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.run(0.9)
        victim = cluster.keepers[cluster.keepers[0].core.leader(3)]
        story.add_line(cluster, f"member {victim.index} dies")
        victim.crash()
        cluster.run(5.4)

    return transcript_of(2, script)


def late_keeper() -> str:
    """A member was away, asks for what it missed, and takes part again."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.run(0.9)
        story.add_line(cluster, "member 3 loses power")
        cluster.keepers[3].crash()
        cluster.run(3.9)
        story.add_line(cluster, "member 3 is back")
        cluster.keepers[3].restart()
        cluster.run(6.9)

    return transcript_of(3, script)


def all_stop() -> str:
    """Power fails for everybody at once; the committee goes on from what it wrote down."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.run(1.12)
        story.add_line(cluster, "power fails for all")
        for keeper in cluster.keepers:
            keeper.crash()
        cluster.run(3.0)
        story.add_line(cluster, "power is back for all")
        for keeper in cluster.keepers:
            keeper.restart()
        cluster.run(6.4)

    return transcript_of(4, script)


def equivocating_leader() -> str:
    """A member sends two blocks for one view. Nobody is split, and the two votes take its bond."""
    return transcript_of(5, lambda cluster, _: cluster.run(2.4), byzantine_members={2: Equivocator})


def slow_link() -> str:
    """For a while links lose a third of everything; votes are said again until a view ends."""
    weather = NetworkFaults(calm_at=3.0, loss=0.35, jitter_s=0.05, delay=LINKS.delay)
    return transcript_of(6, lambda cluster, _: cluster.run(3.9), weather)


def partition() -> str:
    """Two and two cannot hear each other: no quorum, no block; then they agree again."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.sides = [0, 0, 1, 1]
        story.add_line(cluster, "members 0 and 1 no longer hear members 2 and 3")
        cluster.run(2.0)
        story.add_line(cluster, "all hear each other again")
        cluster.run(4.4)

    weather = NetworkFaults(calm_at=2.0, loss=0.0, jitter_s=0.0, partition=True, delay=LINKS.delay)
    return transcript_of(7, script, weather)


def lagging_endpoint() -> str:
    """One member's chains answer late: it cannot judge blocks, and follows the others."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.run(0.4)
        story.add_line(cluster, "the endpoint of member 1 falls behind")
        cluster.keepers[1].application.lagging = True
        cluster.run(1.9)
        story.add_line(cluster, "it has caught up")
        cluster.keepers[1].application.lagging = False
        cluster.run(2.9)

    return transcript_of(8, script)


def old_backup() -> str:
    """A member comes back with an old database: it watches until nothing it forgot matters."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.run(0.9)
        keeper = cluster.keepers[2]
        backup = deepcopy(keeper.log)
        cluster.run(2.15)
        story.add_line(cluster, "member 2 stops, and starts from an old backup")
        keeper.crash()
        keeper.log = backup
        keeper.restart()
        cluster.run(10.4)

    return transcript_of(9, script)


def standing_still() -> str:
    """The process of one member stands still for two seconds, then works off what piled up."""

    def script(cluster: Cluster, story: Transcript) -> None:
        cluster.run(0.9)
        story.add_line(cluster, "member 0 stands still for two seconds")
        cluster.keepers[0].still_until = 2.9
        cluster.run(4.4)

    return transcript_of(10, script)


STORIES = (
    quiet, silent_leader, late_keeper, all_stop, equivocating_leader, slow_link, partition,
    lagging_endpoint, old_backup, standing_still,
)  # fmt: skip


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.__name__)
def test_the_run_matches_its_golden_trace(
    story: Callable[[], str], request: pytest.FixtureRequest
) -> None:
    title = textwrap.fill(inspect.getdoc(story) or "", 100)
    text = f"{title}\n{story()}"
    path = TRACES / f"{story.__name__}.txt"
    if request.config.getoption("--update"):
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    assert path.read_text() == text, "run pytest --update, and read what changed"
