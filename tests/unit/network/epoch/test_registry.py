"""A node keeps its known committees when a member's peer id changes."""

from types import SimpleNamespace
from typing import Any

from keeper.common.storage.store import Store
from keeper.contracts.records.committee import Epoch, committee_of
from keeper.network.epoch.registry import CommitteeRegistry
from p2p.types import Member
from tests.properties.bonded_context import SPEC, context, peer_of


def test_a_committee_is_known_after_a_restart_though_a_member_names_another_peer_now() -> None:
    members = tuple(
        Member(at, peer_of(at)) for at in (bytes([number]) * 20 for number in range(1, 5))
    )
    seated = tuple(member.address for member in members)
    committee, store = committee_of(SPEC, 2, members, 1), Store(":memory:")
    epoch = Epoch(2, 1, committee.config, seated)
    for peers in ({}, {seated[0]: b"\x09" * 20}):
        tables = context(seated, dict.fromkeys(seated, (100, 1)), peers).tables
        watchers: Any = {
            chain: SimpleNamespace(index=SimpleNamespace(newest=SimpleNamespace(table=table)))
            for chain, table in tables.items()
        }
        assert CommitteeRegistry(SPEC, watchers, store).committee(epoch) == committee
