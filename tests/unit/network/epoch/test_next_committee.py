"""The keepers that take part in generating the next committee's key."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST
from keeper.common.storage.store import Store
from keeper.network.epoch.next_committee import NextCommitteeKeygen
from keeper.settings.keys import Keys
from keeper.snapshot.committee.rotation import NAME, Rotation
from keeper.snapshot.state import EMPTY_STATE
from p2p.consensus.journal import Journal
from p2p.identity import peer_id_of
from p2p.types import Committee, Member
from tests.support.models.snapshots import SPEC

MINE = Keys(b"\1" * 32, b"\2" * 32)


@pytest.mark.parametrize("own", [True, False])
def test_a_keeper_whose_bond_names_another_node_takes_no_part(tmp_path: Path, own: bool) -> None:
    """The ceremony waits for the node that the bond names, so this node cannot take part."""
    parts = SimpleNamespace(keys=MINE)
    keygen = NextCommitteeKeygen(
        cast(Any, parts), tmp_path, lambda: "", PRODUCTION_KDF_COST, Mock()
    )
    named = MINE.peer_id if own else peer_id_of(b"\3" * 32)
    others = [
        Member(bytes([number]) * 20, peer_id_of(bytes([number]) * 32)) for number in range(4, 7)
    ]
    members = (Member(MINE.address, named), *others)
    keygen.selected = Committee(bytes(32), 2, members, bytes(32))
    keygen._is_running = True
    assert (keygen.key_status() is not None) is own


def test_nominees_survive_a_restart_even_if_their_bonds_name_new_peers(
    tmp_path: Path,
) -> None:
    store = Store(":memory:")
    members = [
        Member(bytes([number]) * 20, peer_id_of(bytes([number]) * 32)) for number in range(4, 8)
    ]
    parts = SimpleNamespace(keys=MINE, store=store, network=SPEC)
    state = Rotation(1, 0, selected=tuple(members), begins=9)
    agreed = replace(EMPTY_STATE, rules={NAME: state.encode()})
    keygen = NextCommitteeKeygen(
        cast(Any, parts), tmp_path, lambda: "", PRODUCTION_KDF_COST, Mock()
    )
    keygen.on_final(cast(Any, SimpleNamespace(state=agreed, header=SimpleNamespace(tick=1))))
    called = state.next_committee(SPEC)
    assert Journal(store).committee(called.config) == called
