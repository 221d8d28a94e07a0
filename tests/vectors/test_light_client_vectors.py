"""The consensus specification's light-client vectors, and responses from a mainnet node."""

from hashlib import sha256
from typing import Any

import pytest

from keeper.chain.light_client.beacon import LightClient
from keeper.chain.light_client.spec import BeaconSpec, ForbiddenUpdate
from keeper.chain.light_client.ssz import (
    BadEncoding,
    LightHeader,
    decode_bootstrap,
    decode_finality_update,
    decode_update,
)
from keeper.chain.light_client.trust import TrustStore, from_bootstrap
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from tests.support.chains.light_client import SIZE, Case, decode_optimistic_update, from_hex
from tests.support.shared_data import shared_path

ELECTRA = ("advance_finality_without_sync_committee", "light_client_sync")
GLOAS = (*ELECTRA, "light_client_sync_no_force_update", "supply_sync_committee_from_past_update")
FULU = (*GLOAS, "gloas_fork", "gloas_store_with_legacy_data")
CASES = [
    f"{fork}/{name}"
    for fork, names in (("electra", ELECTRA), ("fulu", FULU), ("gloas", GLOAS))
    for name in names
]
MAINNET = BeaconSpec(
    from_hex("0x4b363db94e286120d76eb905340fdd4e54bfe9f06bf33ff6cf5ad27f511bfe95"),
    ((364_032, from_hex("0x05000000")),),
)


def _same(header: LightHeader, expected: dict[str, Any], spec: BeaconSpec) -> None:
    assert header.beacon.slot == expected["slot"]
    assert header.beacon.root() == from_hex(expected["beacon_root"])
    if spec.is_gloas(header.beacon.slot):
        assert header.block_hash == from_hex(expected["execution_root"])
    elif not header.is_gloas:
        assert header.execution.root == from_hex(expected["execution_root"])


def _altered(raw: bytes) -> list[bytes]:
    """Return copies with one changed bit, spread over all fields."""
    places = range(0, len(raw), len(raw) // 24)
    return [raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :] for at in places]


def _rejects_altered_updates(client: LightClient, raw: bytes, now: int) -> None:
    before = client.trusted, client.optimistic, client.best
    for altered in _altered(raw[:-8]):  # the last field, the signature slot, is not signed
        try:
            update = decode_update(altered + raw[-8:], client.spec.committee_size)
        except BadEncoding:
            continue
        assert client.process(update, now).reason not in (None, Reason.LOW_PARTICIPATION)
    assert (client.trusted, client.optimistic, client.best) == before


def _rejects_altered_bootstraps(spec: BeaconSpec, raw: bytes) -> None:
    root = decode_bootstrap(raw, spec.committee_size).header.beacon.root()
    for altered in _altered(raw):
        with pytest.raises((BadEncoding, ForbiddenUpdate)):
            from_bootstrap(spec, root, decode_bootstrap(altered, spec.committee_size))


@pytest.mark.parametrize("name", CASES)
@pytest.mark.slow
def test_every_step_passes_and_altered_copies_are_rejected(name: str) -> None:
    case = Case(shared_path(f"vectors/beacon/{name}"))
    client, steps = case.client(), case.load("steps.yaml")
    _rejects_altered_bootstraps(client.spec, case.raw("bootstrap"))
    assert steps
    for step in steps:
        ((kind, body),) = step.items()
        if kind == "process_update":
            raw, now = case.raw(body["update"]), body["current_slot"]
            _rejects_altered_updates(client, raw, now)
            verdict = client.process(decode_update(raw, SIZE), now)
            assert verdict.reason in (None, Reason.LOW_PARTICIPATION), verdict
        elif kind == "force_update":
            client.force(body["current_slot"])
        else:
            assert kind == "upgrade_store", "the client holds both layouts, so this is a no-op"
        _same(client.finalized, body["checks"]["finalized_header"], client.spec)
        _same(client.optimistic, body["checks"]["optimistic_header"], client.spec)


@pytest.mark.parametrize("period", [1422, 1428])
def test_mainnet_answers_pass_and_altered_copies_are_rejected(period: int) -> None:
    folder = shared_path("vectors/beacon/mainnet")
    first = (folder / f"bootstrap_{period}.ssz").read_bytes()
    raw = (folder / f"updates_{period}.ssz").read_bytes()[12:]  # after length and fork digest
    bootstrap, update = decode_bootstrap(first, 512), decode_update(raw, 512)
    now = max(update.signature_slot, bootstrap.header.beacon.slot)
    trusted = from_bootstrap(MAINNET, bootstrap.header.beacon.root(), bootstrap)
    client = LightClient(MAINNET, trusted, now)
    _rejects_altered_bootstraps(MAINNET, first)
    _rejects_altered_updates(client, raw, now)
    assert client.process(update, now).reason is None
    assert client.next == update.next_committee


def test_a_row_in_the_released_format_opens() -> None:
    """Releases before Gloas stored the header and the committee as their SSZ bytes."""
    raw = (shared_path("vectors/beacon/mainnet") / "bootstrap_1422.ssz").read_bytes()
    header, committee = raw[int.from_bytes(raw[:4], "little") :], raw[4 : 4 + 513 * 48]
    bootstrap, store = decode_bootstrap(raw, 512), Store(":memory:")
    root = bootstrap.header.beacon.root()
    trust = TrustStore(store, 1, MAINNET, root)
    with store.durable() as rows:
        source = sha256(MAINNET.genesis_validators_root + root).digest()
        row = (1, source, header, committee, b"", b"", b"")
        rows.execute("INSERT INTO light_client VALUES (?,?,?,?,?,?,?)", row)
    assert trust.load() == from_bootstrap(MAINNET, root, bootstrap)


def test_no_vector_is_left_out() -> None:
    folder = shared_path("vectors/beacon")
    on_disk = [str(path.parent.relative_to(folder)) for path in folder.rglob("steps.yaml")]
    assert sorted(on_disk) == sorted(CASES)


@pytest.mark.parametrize("name", CASES)
def test_every_file_decodes_and_encodes_to_the_same_bytes(name: str) -> None:
    case = Case(shared_path(f"vectors/beacon/{name}"))
    raw = case.raw("bootstrap")
    assert decode_bootstrap(raw, SIZE).encode() == raw
    files = sorted(path.name.split(".")[0] for path in case.folder.glob("update_*"))
    assert files
    for file in files:
        raw = case.raw(file)
        update = decode_update(raw, SIZE)
        assert update.encode() == raw
        again = decode_finality_update(update.encode_finality(), SIZE)
        assert again.encode_finality() == update.encode_finality()
        last = decode_optimistic_update(update.encode_optimistic(), SIZE)
        assert last.encode_optimistic() == update.encode_optimistic()
