"""A policy record from another machine replays to byte-identical decisions.

The committed file is a node's record of a falling market. It changes only when the record format or
the built-in policy's behaviour changes. Update it with `pytest --update` in its own commit.
"""

from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from policies.api import Act, Skip, Wide
from policies.backtest.simulators.market import MarketSimulator
from policies.data.initial_state import ETH, PRICE_UNIT, USDC, generate_view
from policies.liquidation import Liquidation, LiquidationConfig
from policies.records.format import Decided, RecordReader, RecordWriter, Viewed, state_hash
from policies.records.replay import replay
from policies.sandbox.process import PolicySpec

FILE = Path(__file__).with_name("golden") / "policy_record.hex"
CONFIG = {"max_volume": 40_000_000_000, "window_ms": 4_000}
"""Sets a volume cap, so that decisions depend on the state carried between views."""


def record_price_fall(path: Path) -> bytes:
    """Return the record of the built-in policy in a falling market."""
    start = generate_view(2_000 * PRICE_UNIT, 1_700_000_000_000, 16, 7)
    released = tuple(replace(task, max_size=Wide(2**100)) for task in start.tasks)
    env = MarketSimulator(replace(start, tasks=released))  # matches released records
    policy, state = Liquidation(LiquidationConfig(**CONFIG)), b""
    with RecordWriter(path, {"keeper": "01" * 20}) as record:
        for n in range(1, 9):
            prices = ((ETH, (2_000 - 70 * n) * PRICE_UNIT), (USDC, PRICE_UNIT))
            view = env.tick(env.now_ms + 1_000, prices)
            before = state
            decisions, state = policy.decide(view, state)
            record.append(Viewed(view, "", before if n == 1 else None))
            record.append(Decided(view.view, "x", "x", tuple(decisions), state_hash(state)))
    return path.read_bytes()


def test_the_record_matches_the_golden_file(
    golden: Callable[[str, bytes], None], tmp_path: Path
) -> None:
    golden("policy_record", record_price_fall(tmp_path / "a.fkrec"))


@pytest.mark.parametrize("hash_seed", [0, 3])
@pytest.mark.slow
async def test_the_committed_record_replays_byte_for_byte(tmp_path: Path, hash_seed: int) -> None:
    path = tmp_path / "elsewhere.fkrec"
    path.write_bytes(bytes.fromhex("".join(FILE.read_text().split())))
    kinds = {
        type(decision)
        for entry in RecordReader(path)
        if isinstance(entry, Decided)
        for decision in entry.decisions
    }
    assert kinds == {Act, Skip}
    target = "policies.liquidation:Liquidation"
    report = await replay(PolicySpec("x", target, CONFIG, hash_seed=hash_seed), path)
    assert (report.views, report.different) == (8, ())
    other = await replay(PolicySpec("x", target, {**CONFIG, "target_ppm": 1_100_000}), path)
    assert other.different, "a different configuration gives different decisions"
    assert other.digest != report.digest
