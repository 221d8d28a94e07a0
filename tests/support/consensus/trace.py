"""A readable trace of a simulated committee, view by view."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from p2p.consensus.effects import Effect, Finalized, Noted, Timing
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults

TIMING = Timing(0.0, tick_s=0.5, bound_s=0.1, grace_s=0.05, skip_s=1.5, heartbeat_s=0.5)
LINKS = NetworkFaults(calm_at=0.0, delay=(0.02, 0.08))
_SENTENCES = {
    "proposal": "the block reached {who}",
    "notarized": "{who} saw that a quorum voted N for the block",
    "finalized": "{who} saw that a quorum voted F for the block",
    "nullified": "{who} saw that a quorum voted Z, and went on without a block",
    "final": "the block is final for {who}",
    "deadline": "{who} waited in vain for the view to end",
    "leader silent": "{who} did not wait for member {about}: it had been silent while others spoke",
    "equivocation": "{who} can prove that member {about} signed two things",
    "not yet": "{who} could not judge the block yet: {detail}",
    "own vote unknown": "{who} met a vote of its own that its log does not know, and only watches",
    "signing again": "{who} signs again",
}

_AS_USUAL = ["proposal", "notarized", "finalized", "final"]


@dataclass(frozen=True)
class _Line:
    """An event that affected one or more members in a view."""

    at: float
    view: int
    event: str
    about: tuple[int, ...]
    detail: str
    members: list[int] = field(default_factory=list)

    def text(self) -> str:
        members = _members(self.members)
        about = ", ".join(map(str, self.about))
        known = _SENTENCES.get(self.event, "{who}: " + self.event)
        sentence = known.format(who=members, about=about, detail=self.detail)
        return f"  {self.at:5.2f} s  {sentence}"


def _members(members: Sequence[int]) -> str:
    if len(members) == 1:
        return f"member {members[0]}"
    listed = [str(member) for member in sorted(members)]
    return f"members {', '.join(listed[:-1])} and {listed[-1]}"


class Transcript:
    """Observes a cluster and prints each event once, with all affected members."""

    def __init__(self) -> None:
        self._lines: dict[tuple[object, ...], _Line] = {}
        self._leaders: dict[int, int] = {}
        self._said: list[tuple[float, str]] = []

    def note(self, keeper: Keeper, effect: Effect) -> None:
        """Take one effect of a member."""
        match effect:
            case Noted(view, "entered", (leader,)):
                self._leaders[view] = leader
            case Noted(view, event, about, detail):
                about = about if event in ("leader silent", "equivocation") else ()
                self._add(keeper, view, event, about, detail)
            case Finalized(view=view):
                self._add(keeper, view, "final")
            case _:
                pass

    def _add(
        self, keeper: Keeper, view: int, event: str, about: tuple[int, ...] = (), detail: str = ""
    ) -> None:
        line = self._lines.setdefault(
            (view, event, about), _Line(keeper.cluster.now, view, event, about, detail)
        )
        if keeper.index not in line.members:
            line.members.append(keeper.index)

    def add_line(self, cluster: Cluster, description: str) -> None:
        """Print an event of the environment."""
        self._said.append((cluster.now, description))

    def text(self) -> str:
        """Return the run; a view that went as the first one did takes one line."""
        lines = []
        external_events = sorted(self._said)
        for view in sorted({line.view for line in self._lines.values()}):
            own = sorted(
                (line for line in self._lines.values() if line.view == view),
                key=lambda line: line.at,
            )
            while external_events and external_events[0][0] <= own[0].at:
                at, description = external_events.pop(0)
                lines.append(f"\n{at:.2f} s: {description}.")
            title = f"view {view}, led by member {self._leaders.get(view, '?')}"
            if lines and [line.event for line in own] == _AS_USUAL:
                lines.append(f"\n{title}: {own[-1].text()[2:].strip()}")
            else:
                lines += [f"\n{title}", *(line.text() for line in own)]
        lines += [f"\n{at:.2f} s: {description}." for at, description in external_events]
        return "\n".join(lines) + "\n"


def transcript_of(
    seed: int,
    script: Callable[[Cluster, Transcript], None],
    weather: NetworkFaults = LINKS,
    **more: object,
) -> str:
    """Run a script on a committee of four, and return its transcript."""
    transcript = Transcript()

    class TracedKeeper(Keeper):
        """A keeper whose effects are traced."""

        def perform(self, effects: Sequence[Effect]) -> None:
            """Trace the effects, then perform them."""
            for effect in effects:
                transcript.note(self, effect)
            super().perform(effects)

    cluster = Cluster(4, seed, faults=weather, timing=TIMING, keeper=TracedKeeper, **more)  # type: ignore[arg-type]  # options of the test
    script(cluster, transcript)
    return transcript.text()
