"""A newcomer copies the owners' public keys from members, one of whom may lie."""

import pytest
import trio
from coincurve import PrivateKey

from keeper.flows.standing.margin_table import AccountOwner
from keeper.network.sync.owners import PAGE_CODEC, OwnerCopier
from p2p.port import StreamProtocol
from p2p.types import Committee, Member
from tests.support.models.large_states import networks

NETWORK = bytes(32)
KEYS = [AccountOwner(PrivateKey.from_int(secret).public_key.format(), 0) for secret in (1, 2, 3)]
OWNERS = {owner.account(NETWORK): owner for owner in KEYS}
ROWS = tuple(sorted((account, owner.key, owner.index) for account, owner in OWNERS.items()))
LIES = {
    "omits all": (10**9, ()),
    "has searched nothing": (-1, ()),
    "another's key": (100, ((ROWS[0][0], ROWS[1][1], 0),)),
    "no key": (100, ((ROWS[0][0], b"\2", 0),)),
    "slow pages": None,
    "repeats a page": (100, ROWS[:2]),
}


@pytest.mark.parametrize("lie", LIES)
async def test_a_lying_member_changes_neither_the_keys_nor_the_searched_block(monkeypatch, lie):
    monkeypatch.setattr("keeper.network.sync.owners.PAGE_OWNERS", 2)
    lies = []

    def honestly(_, frame):
        return PAGE_CODEC.encode((100, tuple(row for row in ROWS if row[0] > frame[20:])[:2]))

    async def falsely(_, frame):
        lies.append(frame)
        if LIES[lie] is None:
            await trio.sleep(8)
            return PAGE_CODEC.encode((100, ((min(len(lies), 2).to_bytes(32), b"", 0),) * 2))
        return PAGE_CODEC.encode(LIES[lie])

    async with networks(4) as nodes:
        for node, handler in zip(nodes, (falsely, honestly, honestly), strict=False):
            node.serve(StreamProtocol.OWNERS, handler)
        members = tuple(Member(node.me[-20:], node.me) for node in nodes)
        copier = OwnerCopier(nodes[3], lambda: Committee(NETWORK, 1, members, bytes(32)))
        assert await copier.copy(bytes(20), OWNERS, 90) == (100, OWNERS)
    assert 1 <= len(lies) <= 2
