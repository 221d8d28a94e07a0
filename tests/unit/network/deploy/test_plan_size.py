"""A plan is refused if its observations could not hold each market's round and member's bid."""

import pytest

from keeper.network.deploy import network_plan
from keeper.network.verify.observation_size import observation_faults

HUB = 31_501


@pytest.mark.parametrize(
    ("venues", "markets", "members", "fault"),
    [
        (4, 16, 4, ""),
        (3, 16, 16, ""),
        (3, 16, 31, ""),
        (12, 3, 7, ""),
        (5, 13, 4, "65 markets together, but can have at most 64"),
        (4, 16, 16, "bids in a crash, but the committee has 16 members"),
        (16, 4, 4, "room for 0 bids"),
    ],
)
def test_a_plan_leaves_room_for_bids(tmp_path, venues, markets, members, fault):
    lines = ['name = "x"', 'set = "main"', "tick_ms = 1000", f"hub = {HUB}"]
    lines.append(f"committee_size = {members}")
    for chain in range(HUB, HUB + 1 + venues):
        lines += [f"[chains.{chain}]", 'rpc = ["/ipc"]', f"[chains.{chain}.tokens]"]
        lines.append(f'USDC = {{ address = "0x{"01" * 20}", feed = "0x{"03" * 20}" }}')
        lines.append(f"[chains.{chain}.markets]")
        lines += [f'COIN{at}-USD = "0x{at + 16:040x}"' for at in range(markets)]
    (tmp_path / "plan").write_text("\n".join(lines))
    found = "".join(observation_faults(network_plan.read(tmp_path / "plan")))
    assert fault in found if fault else not found
