"""Convert derivations to plain values, and derive them again."""

import lzma
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import msgpack

from keeper.chain.index import observation
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog, Table
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts.records.compaction import COMPACTION_TOPIC
from keeper.network.epoch.member import rules
from keeper.settings.network import from_json
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee.rotation import is_closed
from keeper.snapshot.decisions import AttachedObservation, CutBlock
from keeper.snapshot.derive import derive, payload_bytes
from keeper.snapshot.header import HEADER_CODEC
from keeper.snapshot.state import decode_state
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot

CONTRACTS = ("1", "2-3", "4", "5", "6", "7")
"""The contract versions that keepers serve. No rule can tell version 2 from version 3."""
FOLDER = Path(__file__).resolve().parents[2] / "vectors" / "views"
_ADDRESS_BYTES = 20

Plain = dict[str, Any]


@dataclass(frozen=True)
class Derivation:
    """The arguments of one call of `derive`, with the tables at its cut, and its result."""

    setting: EpochSetting
    tables: Mapping[ChainId, Table]
    parent: Snapshot
    observed: Sequence[AttachedObservation]
    bodies: Mapping[bytes, bytes]
    snapshot: Snapshot

    @property
    def digest(self) -> bytes:
        """The hash of the proposal, whose header contains the hash of the whole agreed state."""
        return keccak(payload_bytes(self.snapshot, self.bodies))

    @property
    def kinds(self) -> set[str]:
        return {decision.kind for decision in self.snapshot.decisions}


@dataclass(frozen=True)
class CutTables:
    """The tables of one cut."""

    tables: Mapping[ChainId, Table]

    def at(self, ref: CutBlock) -> Table | None:
        """Return the chain's table."""
        return self.tables.get(ref.chain)


def path_of(contracts: str) -> Path:
    """Return the file of this release's views for one of `CONTRACTS`."""
    return FOLDER / f"contracts-{contracts}.xz"


def write(path: Path, runs: Sequence[Plain]) -> None:
    path.write_bytes(lzma.compress(msgpack.packb(runs), preset=9))


def read(path: Path) -> Sequence[Plain]:
    runs: Sequence[Plain] = msgpack.unpackb(lzma.decompress(path.read_bytes()), use_list=True)
    return runs


def plain_run(source: str, views: Sequence[Derivation]) -> Plain:
    """Return consecutive views of one epoch as a run. `source` names the test that made them."""
    setting, parent = views[0].setting, views[0].parent
    return {
        "source": source,
        "network": setting.network.to_json(),
        "parameters": setting.parameters.encode(),
        "epoch": [setting.digest, setting.epoch, setting.config],
        "committee": [setting.members, setting.faults, setting.quorum],
        "rules": [rule.name for rule in setting.rules],
        "rule_set": RULE_SET,
        "header": HEADER_CODEC.encode(parent.header),
        "state": parent.state.encode(),
        "views": [_plain_view(view) for view in views],
    }


def _plain_view(view: Derivation) -> Plain:
    return {
        "view": view.snapshot.header.view,
        "tick": view.snapshot.header.tick,
        "tables": [[chain, _plain_table(table)] for chain, table in view.tables.items()],
        "observed": [[o.member, o.address, observation.encode(o.body)] for o in view.observed],
        "bodies": list(view.bodies.items()),
        "digest": view.digest,
    }


def _plain_table(table: Table) -> Plain:
    return {
        "records": [[event, *row] for event, rows in table.events.items() for row in rows],
        "finished": [
            [event, topics, *record]
            for event, rows in table.finished.items()
            for topics, record in rows.items()
        ],
        "folded": table.folded,
        "complete_after": table.complete_after,
    }


def _table(plain: Plain) -> Table:
    logs = [
        IndexedLog(event[:_ADDRESS_BYTES], (event[_ADDRESS_BYTES:], *topics), data)
        for event, topics, data in plain["records"]
    ]
    logs.sort(key=lambda log: log.topics[0] != COMPACTION_TOPIC)  # it must remove no record
    finished: dict[bytes, dict[tuple[bytes, ...], tuple[int, bytes]]] = {}
    for event, topics, block, data in plain["finished"]:
        finished.setdefault(event, {})[tuple(topics)] = block, data
    return replace(
        EMPTY_TABLE.apply(logs),
        folded=plain["folded"],
        finished=finished,
        complete_after=plain["complete_after"],
    )


def _setting(run: Plain) -> EpochSetting:
    network = from_json(run["network"])
    by_name = {rule.name: rule for rule in rules(network)}
    (digest, epoch, config), (members, faults, quorum) = run["epoch"], run["committee"]
    return EpochSetting(
        network,
        Parameters.decode(run["parameters"]),
        digest,
        epoch,
        config,
        tuple(members),
        faults,
        quorum,
        tuple(by_name[name] for name in run["rules"]),
        partial(is_closed, epoch),
    )


def _observation(member: int, address: bytes, raw: bytes) -> AttachedObservation:
    body = observation.decode(raw)
    if body is None:
        raise ValueError("a recorded observation is malformed")
    return AttachedObservation(member, address, body)


def replay(run: Plain) -> Iterator[Derivation]:
    """Derive a run's views, starting as a member does that has fetched the state from a peer."""
    setting = _setting(run)
    header, state = HEADER_CODEC.decode(run["header"]), decode_state(run["state"])
    parent = Snapshot(header, state, decisions=(), root=bytes(32))
    for view in run["views"]:
        tables = {chain: _table(table) for chain, table in view["tables"]}
        observed = [_observation(*one) for one in view["observed"]]
        inputs = (view["view"], view["tick"], observed, dict(view["bodies"]))
        result = derive(setting, CutTables(tables), parent, *inputs)
        if isinstance(result, MissingInputs):
            raise ValueError(f"view {view['view']} of {run['source']} lacks {result}")
        snapshot, bodies = result
        yield Derivation(setting, tables, parent, observed, bodies, snapshot)
        parent = snapshot
