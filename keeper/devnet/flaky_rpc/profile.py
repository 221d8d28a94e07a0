"""Provider profiles: a chain's timing and an RPC provider's limits, one TOML file each.

`Profile.scaled` compresses the chain's times: by 100, finality after 900 s becomes 9 s.
"""

import math
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from importlib.resources import files

from keeper.common.errors import ConfigError

MAINNET = ("ethereum", "arbitrum", "base", "polygon", "bnb")
"""The hub's profile, then the others' in the order of their chains."""
PLANS = (
    "alchemy-free", "alchemy-paid", "infura-free", "infura-developer", "base-public",
    "arbitrum-public", "unlimited",
)  # fmt: skip
"""Plans of real providers. Each file states which of its limits are assumed."""
PROFILE_SETS: dict[str, tuple[str, ...]] = {
    "mainnet": MAINNET,
    "free-plan": ("alchemy-free", "infura-free"),
} | {name: (name,) for name in MAINNET + PLANS}


@dataclass(frozen=True, slots=True)
class Profile:
    """One chain behind one provider.

    Args:
        block_s: the block time; a local chain mines at most one block a second.
        final_s: the time until a block is final.
        final_step: blocks by which finality moves at once.
        latency_s: from a request to its answer.
        log_range: blocks that one query for logs may span; 0 for any number.
        batch: calls in one batch.
        calls_per_s: a fixed limit per second, above which whole requests are refused; 0 for none.
        limited_every, broken_every, stale_every: every nth request is refused with 429,
            ends in a 502, or is answered by a node that lags a block behind. 0 for never.
        drop_s: how long a websocket lasts; 0 where the provider has none.
        units_per_s: a plan's rate limit in its billing units, applied to each call; 0 for none.
        burst_s: how many seconds of that rate can be spent at once.
        units: the price of each method, with "default" for the others; 1 if there is none.
        rate_error: the code and message of a call that exceeds the plan's rate.
    """

    block_s: float
    final_s: float
    final_step: int
    latency_s: float
    log_range: int
    batch: int
    calls_per_s: int = 0
    limited_every: int = 0
    broken_every: int = 0
    stale_every: int = 0
    drop_s: int = 0
    units_per_s: int = 0
    burst_s: int = 1
    units: Mapping[str, int] = field(default_factory=dict, hash=False)
    rate_error: tuple[int, str] = (429, "Too Many Requests")

    def price(self, method: str) -> int:
        """Return the cost of one call in the plan's units."""
        return self.units.get(method, self.units.get("default", 1))

    def scaled(self, speedup: float) -> Profile:
        """Return the profile with the chain's times divided. The provider's limits stay."""
        return replace(self, block_s=self.block_s / speedup, final_s=self.final_s / speedup)

    @property
    def mined_s(self) -> int:
        """Whole seconds from block to block on a local chain."""
        return max(1, round(self.block_s))

    @property
    def final_blocks(self) -> int:
        """How far below the head a local chain's final block lies."""
        return max(2, math.ceil(self.final_s / self.mined_s))


def load(name: str) -> Profile:
    """Return a profile by the name of its file."""
    text = files("keeper.devnet.flaky_rpc").joinpath("profiles", f"{name}.toml").read_text()
    row = tomllib.loads(text)
    if "rate_error" in row:
        row["rate_error"] = tuple(row["rate_error"])
    return Profile(**row)


def load_profiles(profile_name: str, chains: int, speedup: float) -> list[Profile]:
    """Return the profile of each chain, the hub first.

    Raises:
        ConfigError: the provider profile is unknown.
    """
    names = PROFILE_SETS.get(profile_name)
    if names is None:
        raise ConfigError(
            f"there is no provider profile {profile_name!r}",
            where="--rpc-profile",
            remedy=", ".join(PROFILE_SETS),
        )
    return [load(names[at % len(names)]).scaled(speedup) for at in range(chains)]
