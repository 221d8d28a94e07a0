"""Property: at constant prices and without the owner's action, an account's health is constant.

The timings come from the chain profiles. For each, the parameter set "main" is made from the
youngest and from the oldest final block that a deployment can measure. Then the chain runs
regularly, finalizes one step late, finalizes nothing, or makes no blocks.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from fractions import Fraction
from importlib.resources import files

from keeper.chain.index.observation import SeenHead
from keeper.devnet.flaky_rpc.profile import load
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.plan_parameters import main_set
from keeper.network.epoch.member import rules
from keeper.settings.parameters import Parameters
from tests.support.models.clearing import (
    BTC,
    ETH,
    GENESIS_MS,
    HOUSE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    ModelChain,
    trader,
)

FAULTS = ("regular", "late step", "finality stall", "halt")
VIEWS = 48
"""Views of one run. Regular ones cover three steps of finality."""
STALL_S = 30 * 3_600
"""Longer than the last latency bucket."""


@dataclass(frozen=True, order=True)
class Timing:
    """A chain's block time, the age of a block that has just become final, and finality's step."""

    block_ms: int
    final_s: int
    step_s: int


def timings() -> list[Timing]:
    """Return the distinct timings of all chain profiles, the slowest finality first."""
    folder = files("keeper.devnet.flaky_rpc") / "profiles"
    profiles = [load(path.name.removesuffix(".toml")) for path in folder.iterdir()]
    found = {
        Timing(int(1_000 * p.block_s), int(p.final_s), max(1, int(p.block_s * p.final_step)))
        for p in profiles
    }
    return sorted(found, key=lambda timing: (-timing.final_s, timing))


class _Chain(ModelChain):
    """A chain whose newest block is as old as `lag_s` says. Blocks in between are left out."""

    now_s = lag_s = 0

    def head(self) -> SeenHead:
        return replace(super().head(), timestamp=GENESIS_MS // 1000 + self.now_s - self.lag_s)


def _lag_s(timing: Timing, fault: str, now_s: int, start_s: int) -> int:
    """Return the age of the final block."""
    if fault in ("finality stall", "halt"):
        return timing.final_s + now_s - start_s
    late = fault == "late step" and (now_s - start_s) // timing.step_s == 1
    return timing.final_s + (now_s - start_s) % timing.step_s + timing.step_s * late


def _run(timing: Timing, measured_s: int, fault: str) -> Iterator[str]:
    measured = dict.fromkeys((A, B), BlockTiming(timing.block_ms, measured_s))
    parameters = main_set(Parameters.devnet([A, B]), measured)
    env = ClearingEnv(rules=rules(), parameters=parameters)
    chains = {chain: _Chain(chain, a_second=Fraction(10**6)) for chain in (A, B)}
    env.chains = dict(chains)
    env.bond(b"\x33" * 20)
    env.deposit(HOUSE, B, 1_000_000 * USD)
    holdings = (  # (where the collateral is, its asset and amount, the market and size)
        (B, b"", 25_000 * USD, ETH, 50 * UNIT),
        (A, WETH, 25 * 10**18, ETH, -50 * UNIT),
        (A, b"", 30_000 * USD, BTC, 2 * UNIT),
    )
    for number, (chain, asset, amount, market, size) in enumerate(holdings):
        env.deposit(trader(number), chain, amount, *filter(None, [asset]))
        chains[B].set_position(trader(number), market, size, -env.value(market, size))
    healths: dict[int, set[int]] = {number: set() for number in range(len(holdings))}
    span_s = STALL_S if fault in ("finality stall", "halt") else 3 * timing.step_s
    start_s = timing.final_s + 2 * timing.step_s
    for view in range(VIEWS):
        now_s = start_s + span_s * view**2 // VIEWS**2
        for chain, model in chains.items():
            model.now_s = now_s
            model.lag_s = _lag_s(timing, fault if chain == B else "regular", now_s, start_s)
            if not (view and chain == B and fault == "halt"):
                model.mine()
        env.tick = max(env.tick, 2 * now_s)
        margins = env.view(mine=False).margins
        for number, seen in healths.items():
            seen.add(margins[trader(number)].health_ppm)
    for number, seen in healths.items():
        if len(seen) > 1:
            yield (
                f"{timing}, measured as {measured_s} s, {fault}: the health of account {number}"
                f" moved between {min(seen) / 1e6:.2f} and {max(seen) / 1e6:.2f}"
            )


def violations(chosen: list[Timing]) -> list[str]:
    """Return one line for each account and run in which the health changed."""
    return [
        line
        for timing in chosen
        for measured_s in (timing.final_s, timing.final_s + timing.step_s)
        for fault in FAULTS
        for line in _run(timing, measured_s, fault)
    ]
