"""What a chain and its provider are like: one TOML file each, and times that can be divided.

ethereum.toml ─▶ Profile ─▶ scaled(100): 900 s until final become 9 s, 12 s a block become 1 s
"""

import math
import tomllib
from dataclasses import dataclass, fields, replace
from importlib.resources import files

from keeper.common.errors import ConfigError

MAINNET = ("ethereum", "arbitrum", "base", "polygon", "bnb")
"""The hub's profile, then the others' in the order of their chains."""
WEATHERS = {"mainnet": MAINNET} | {name: (name,) for name in MAINNET}


@dataclass(frozen=True, slots=True)
class Profile:
    """One chain behind one provider.

    Args:
        block_s: time of a block; a local chain mines one a second at most.
        final_s: how long after its block something is final.
        final_step: blocks by which finality moves at once.
        latency_s: from a request to its answer.
        log_range: blocks that one query for logs may span.
        batch: calls in one batch.
        calls_per_s: before requests are refused.
        limited_every, broken_every, stale_every: one request in so many is refused with 429,
            ends in a 502, or is answered by a node that lags a block behind. 0 for never.
        drop_s: how long a websocket lasts; 0 where the provider has none.
    """

    block_s: float
    final_s: float
    final_step: int
    latency_s: float
    log_range: int
    batch: int
    calls_per_s: int
    limited_every: int
    broken_every: int
    stale_every: int
    drop_s: int

    def scaled(self, times: float) -> "Profile":
        """Return the same weather with chain times divided; an endpoint's own pace stays."""
        return replace(self, block_s=self.block_s / times, final_s=self.final_s / times)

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
    return Profile(**{field.name: row[field.name] for field in fields(Profile)})


def forecast(weather: str, chains: int, times: float) -> list[Profile]:
    """Return the profile of each chain, the hub first.

    Raises:
        ConfigError: there is no such weather.
    """
    names = WEATHERS.get(weather)
    if names is None:
        raise ConfigError(
            f"there is no weather {weather!r}", where="--weather", remedy=", ".join(WEATHERS)
        )
    return [load(names[at % len(names)]).scaled(times) for at in range(chains)]
