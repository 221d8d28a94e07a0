"""A rule's context in which operators have posted bonds."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

from eth_abi.abi import encode

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.units import ChainId
from keeper.contracts.records.bonds import BOND_TOPIC, PEER_TOPIC
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters.devnet import ROTATION
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee.approvals import Approvals
from keeper.snapshot.decisions import Context
from p2p.identity import peer_id_of

HUB = ChainId(1)
BONDS = b"\xb0" * 20
SPEC = NetworkSpec(
    b"\1" * 32, 0, 500, HUB, (ChainSpec(HUB, (("Bonds", BONDS),)),), rule_set=RULE_SET
)


def peer_of(keeper: bytes) -> bytes:
    return peer_id_of(keeper.rjust(32, b"\1"))


def context(
    old: tuple[bytes, ...],
    bonded: dict[bytes, tuple[int, int]],
    peer_owners: dict[bytes, bytes] | None = None,
    seats: int = ROTATION.seats,
    listed: tuple[bytes, ...] = (),
) -> Context:
    """Return a rule context in which these bonds (amount, status) are final.

    Args:
        old: The current members.
        bonded: The bonds of members and of other keepers.
        peer_owners: Maps a keeper to the keeper whose peer id it registered.
        seats: The maximum committee size.
        listed: The list of members; by default, every keeper.
    """
    logs = []
    for keeper, (amount, status) in bonded.items():
        topic, peer = keeper.rjust(32, b"\0"), peer_of((peer_owners or {}).get(keeper, keeper))
        logs += [
            IndexedLog(
                BONDS,
                (BOND_TOPIC, topic),
                encode(("uint256", "uint256", "uint8"), (amount, 0, status)),
            ),
            IndexedLog(BONDS, (PEER_TOPIC, topic), encode(("bytes",), (peer,))),
        ]
    namespace = SimpleNamespace(
        network=SPEC,
        members=old,
        approvals=Approvals(listed or (*old, *bonded)),
        tables={HUB: EMPTY_TABLE.apply(logs)},
        parameters=SimpleNamespace(
            rotation=replace(ROTATION, seats=seats),
            competition=SimpleNamespace(lock_minimum=1, bond_per_unit=2),
        ),
    )
    return cast(Context, cast(Any, namespace))
