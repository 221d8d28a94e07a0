"""The simulated beacon node serves bootstraps only for the blocks that it holds."""

from types import SimpleNamespace

from keeper.devnet.nodes.beacon_node import BeaconNode


async def test_the_route_of_a_dropped_block_is_removed():
    async def no_block(*_):
        return None

    beacon = SimpleNamespace(blocks=[])
    node = BeaconNode(beacon, SimpleNamespace(call=no_block), "127.0.0.1", 0)
    fixed = set(node.server.routes)
    for root in (b"\1", b"\2"):
        beacon.blocks = [SimpleNamespace(root=root)]
        await node.follow()
        assert fixed < set(node.server.routes)
        assert [path[-4:] for path in set(node.server.routes) - fixed] == ["0x" + root.hex()]
