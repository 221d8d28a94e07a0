"""The snapshot from which account queries are answered."""

from unittest.mock import Mock

from keeper.network.status.snapshots import SnapshotRoutes


def test_a_late_seal_does_not_replace_a_newer_one():
    routes = SnapshotRoutes(Mock(), Mock(), 1, Mock())
    for view in (1, 2):
        routes.on_final(Mock(outcomes=(), **{"header.view": view}))
    routes.on_seal(2)
    routes.on_seal(1)
    assert routes.sealed.header.view == 2
