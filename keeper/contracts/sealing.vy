# pragma version 0.4.3
# pragma evm-version prague
"""
@title sealing
@license Apache-2.0
@notice Verifies the seal of a decision root, for every contract that executes decisions.
@dev A module. A signature is checked by Committee directly, which saves one call. A seal with
    s = 0 refers to a root that Snapshots has stored after verifying a quorum of the members' votes.
"""
from keeper.contracts import ICommittee
from keeper.contracts import ISnapshots
from keeper.contracts import proofs

SNAPSHOTS: immutable(ISnapshots)
COMMITTEE: immutable(ICommittee)
NETWORK: immutable(bytes32)


@deploy
def __init__(snapshots: address):
    SNAPSHOTS = ISnapshots(snapshots)
    COMMITTEE = ICommittee(staticcall SNAPSHOTS.committee())
    NETWORK = staticcall SNAPSHOTS.network()


@internal
@view
def _require(seal: proofs.Seal):
    if seal.s == 0:
        assert staticcall SNAPSHOTS.check(seal), "seal: root not stored"
    else:
        assert staticcall COMMITTEE.verify_seal(
            seal.epoch, seal.view, seal.root, seal.rx, seal.ry, seal.s
        ), "seal: not valid"
