"""Flight records replay deterministically, and damaged records are rejected."""

import io
import random
import zlib
from typing import Any

import pytest

from keeper.common.errors import StoreError
from p2p.consensus.chain import Start
from p2p.consensus.effects import Finalized
from p2p.consensus.history import answer_sync
from p2p.consensus.inputs import Close, Jump, Received, Retry, Shown, Started, Ticked
from p2p.consensus.record_format import entries, pack_entry
from p2p.consensus.recorder import FlightRecorder, RecordedConsensus
from p2p.consensus.replay import ReplayMismatch, replay
from tests.simulation.byzantine.equivocator import Equivocator
from tests.support.consensus.cluster import CheapSigner, Cluster, Keeper, NetworkFaults

SCHEME = CheapSigner(b"")


class Recorded(Keeper):
    """A keeper with a flight recorder; each boot begins a new record."""

    records: list[io.BytesIO]

    def boot(self) -> None:
        super().boot()
        self.records = [*getattr(self, "records", []), io.BytesIO()]
        committee, timing = self.cluster.committee, self.cluster.timing
        recorder = FlightRecorder(self.records[-1], committee, self.index, timing)
        self.core = RecordedConsensus(
            committee,
            self.index,
            self.signer,
            self.application,
            self.log,
            timing,
            Start(),
            recorder,
        )


@pytest.fixture(scope="module")
def flown() -> Cluster:
    weather = NetworkFaults(calm_at=2.0, crash=0.03, lag=0.2)
    cluster = Cluster(4, 11, faults=weather, byzantine_members={3: Equivocator}, keeper=Recorded)
    cluster.run(5.0)
    keeper = cluster.keepers[0]
    keeper.core.set_heads(((1, 100),), cluster.now)
    keeper.perform(keeper.core.tick(cluster.now + 5.0))
    tail = answer_sync(cluster.keepers[1].log, 1, 0)
    assert tail is not None
    keeper.perform(keeper.core.jump(tail, cluster.now))
    keeper.perform(keeper.core.close(keeper.core.final.view, cluster.now))
    return cluster


def records(cluster: Cluster) -> list[bytes]:
    return [
        file.getvalue()
        for keeper in cluster.honest
        if isinstance(keeper, Recorded)
        for file in keeper.records
    ]


def test_every_record_replays_bit_by_bit(flown: Cluster) -> None:
    kinds, finals = set(), 0
    assert len(records(flown)) > 3, "some keepers crashed and began a second record"
    for raw in records(flown):
        for _, happened, effects in replay(io.BytesIO(raw), scheme=SCHEME):
            kinds.add(type(happened))
            finals += sum(isinstance(effect, Finalized) for effect in effects)
    assert kinds >= {Started, Received, Ticked, Retry, Close, Jump, Shown}
    assert finals > 20


def test_replay_detects_a_changed_consensus_core(
    flown: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("p2p.consensus.state.VIEW_BOUNDS", 4)
    longest = max(records(flown), key=len)
    with pytest.raises(ReplayMismatch):
        list(replay(io.BytesIO(longest), scheme=SCHEME))


def test_a_truncated_tail_is_ignored_and_corruption_is_an_error(flown: Cluster) -> None:
    raw = records(flown)[0]
    intact = len(list(entries(io.BytesIO(raw))))
    assert len(list(entries(io.BytesIO(raw[:-3])))) == intact - 1
    middle = bytearray(raw)
    middle[20] ^= 1
    with pytest.raises(StoreError, match="damaged"):
        list(entries(io.BytesIO(bytes(middle))))
    with pytest.raises(StoreError, match="not a record"):
        list(replay(io.BytesIO(b"")))


def _spoilt(value: Any, chance: random.Random) -> Any:
    """Return the value with one element changed at a random depth."""
    if isinstance(value, list) and value and chance.random() < 0.9:
        at = chance.randrange(len(value))
        inside = [_spoilt(value[at], chance)] if chance.random() < 0.8 else []
        return [*value[:at], *inside, *value[at + 1 :]]
    others = [None, -1, 0, 10**12, b"", b"\0" * 32, "x", [], [[]], True, float("nan"), {}]
    return chance.choice(others)


@pytest.mark.slow
def test_a_malformed_record_raises_a_clear_error(flown: Cluster) -> None:
    """Malformed entries with valid checksums raise errors that the command can print."""
    plain = list(entries(io.BytesIO(records(flown)[0])))[:400]
    chance, refused = random.Random(8), 0
    for _ in range(400):
        at = chance.choice((0, 1, 2, chance.randrange(len(plain))))
        made_up = [*plain[:at], _spoilt(plain[at], chance), *plain[at + 1 : at + 40]]
        raw = b"".join(pack_entry(*entry) for entry in made_up if isinstance(entry, list))
        try:
            list(replay(io.BytesIO(raw), scheme=SCHEME))
        except StoreError, ReplayMismatch:
            refused += 1
    assert refused > 300
    junk = b"\xc1" * 9
    with pytest.raises(StoreError, match="msgpack"):
        list(
            entries(
                io.BytesIO(
                    len(junk).to_bytes(4, "big") + zlib.crc32(junk).to_bytes(4, "big") + junk
                )
            )
        )


def test_no_secret_is_in_the_record(flown: Cluster) -> None:
    names = {entry[1] for entry in entries(io.BytesIO(records(flown)[0])) if entry[0] == "ans"}
    assert names <= {
        "propose", "validate", "root", "sign", "restore", "proposal", "certificate", "votes",
        "finals",
    }  # fmt: skip
