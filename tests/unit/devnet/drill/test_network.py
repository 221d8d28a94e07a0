"""The network and the starting state of a drill."""

from types import SimpleNamespace

import pytest

from keeper.common.errors import ConfigError
from keeper.devnet.drill import network
from tests.support.models.clearing import NETWORK


async def test_a_network_with_a_utxo_chain_is_refused(tmp_path):
    utxo_chain = SimpleNamespace(id=77, ledger="bitcoin")
    spec = SimpleNamespace(chains=(*NETWORK.chains, utxo_chain))
    with pytest.raises(ConfigError, match="chain 77 is a UTXO chain"):
        await network.drill(spec, {}, None, tmp_path)


def test_a_view_that_arrives_between_the_reads_does_not_hide_the_state(tmp_path, monkeypatch):
    def archived(view):
        return SimpleNamespace(header=SimpleNamespace(view=view), decisions=(), root=b"")

    archive = SimpleNamespace(
        newest_state=lambda: (5, "state"), newest=lambda: archived(6), get=archived
    )
    monkeypatch.setattr(network, "Archive", lambda _: archive)
    network.Store(tmp_path / "keeper.db").close()
    snapshot = network.newest_snapshot(tmp_path / "keeper.db")
    assert (snapshot.header.view, snapshot.state) == (5, "state")
