"""Doctor finds a keeper that other machines cannot reach."""

from types import SimpleNamespace

import pytest

from keeper.devnet.chains import free_port
from keeper.network.doctor import peers
from keeper.node.doctor.finding import Grade
from keeper.settings.sections import P2p
from p2p.identity import peer_id_text
from p2p.transport.host import Libp2pNetwork

LOCAL = "/ip4/127.0.0.1/tcp/4001"


@pytest.mark.parametrize(
    ("p2p", "rpc", "grades"),
    [
        (P2p(LOCAL, (LOCAL,)), "http://127.0.0.1:1", []),
        (P2p(LOCAL), "https://rpc.example", [Grade.FAILURE]),
        (P2p(LOCAL, ("/dns/keeper.example/tcp/1",)), "http://localhost:1", [Grade.FAILURE]),
        (P2p("/ip4/0.0.0.0/tcp/4001"), "https://rpc.example", []),
    ],
)
def test_loopback_is_bad_unless_the_whole_network_is_local(p2p, rpc, grades):
    settings = SimpleNamespace(standalone=False, p2p=p2p, endpoints={1: (rpc,)})
    assert [finding.grade for finding in peers.loopback(settings)] == grades


@pytest.mark.slow
async def test_a_peer_dials_back_while_the_node_is_stopped(nursery):
    helper = Libp2pNetwork(bytes(32), "/ip4/127.0.0.1/tcp/0")
    listen, closed = (f"/ip4/127.0.0.1/tcp/{free_port()}" for _ in range(2))
    (address,) = await nursery.start(helper.run)
    known = (f"{address}/p2p/{peer_id_text(helper.me)}",)
    for announced, grade in ((listen, Grade.OK), (closed, Grade.WARNING)):
        settings = SimpleNamespace(p2p=P2p(listen, known, (announced,)))
        (finding,) = await peers.dial_back(settings, None)
        assert finding.grade is grade, finding
    assert "cannot dial port" in finding.message
