"""Our light client and the executable specification agree on valid and invalid updates."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from keeper.chain.light_client.ssz import decode_update
from keeper.common.reasons import Reason
from tests.support.cached_packages import installed
from tests.support.chains.light_client import SIZE, BeaconEnv
from tests.support.shared_data import ROOT

PACKAGES = ("eth-consensus-specs==1.7.0a13", "ckzg==2.1.8")
"""The official specification package. It imports ckzg without declaring the dependency."""
UPDATES = 40


@pytest.fixture(scope="session")
def oracle() -> Path:
    """Return a folder with the specification and its dependencies."""
    try:
        return installed("light-client-spec", *PACKAGES)
    except subprocess.SubprocessError as error:
        pytest.skip(f"the specification cannot be fetched: {error}")


def _spec_results(oracle: Path, job: dict[str, Any]) -> list[list[Any]]:
    done = subprocess.run(
        [sys.executable, "-S", "-P", str(ROOT / "tests/support/chains/light_client_spec.py")],
        env=os.environ | {"PYTHONPATH": str(oracle)},
        input=json.dumps(job),
        capture_output=True,
        text=True,
        timeout=120,
        check=True,
    )
    results: list[list[Any]] = json.loads(done.stdout)
    return results


def _updates(env: BeaconEnv, rng: random.Random) -> list[tuple[bytes, int]]:
    """Return updates over three periods, some with few or wrong signers or a flipped bit."""
    updates = []
    for _ in range(UPDATES):
        env.grow(rng.randrange(1, 9))
        env.beacon.faults.participation = rng.choice((4, 40, 60, 70, 100))
        env.beacon.faults.strangers = rng.random() < 0.1
        raw = bytearray(env.update().encode())
        if rng.random() < 0.25:
            raw[rng.randrange(len(raw))] ^= 1 << rng.randrange(8)
        updates.append((bytes(raw), env.now))
    return updates


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.slow
def test_every_update_has_the_same_result_as_in_the_specification(oracle: Path, seed: int) -> None:
    env, rng = BeaconEnv(), random.Random(seed)
    env.grow(30)
    client, root = env.client(), env.final().root
    bootstrap = env.beacon.bootstrap(root)
    assert bootstrap is not None
    updates = _updates(env, rng)
    expected = _spec_results(
        oracle,
        {
            "version": env.beacon.spec.forks[0][1].hex(),
            "root": root.hex(),
            "genesis_validators_root": env.beacon.spec.genesis_validators_root.hex(),
            "bootstrap": bootstrap.encode().hex(),
            "updates": [(raw.hex(), now) for raw, now in updates],
        },
    )
    actual = []
    for raw, now in updates:
        try:
            verdict = client.process(decode_update(raw, SIZE), now)
            refused = verdict.reason not in (None, Reason.LOW_PARTICIPATION)
        except ValueError:
            refused = True
        final = client.finalized.beacon.root().hex()
        actual.append([refused, final, client.optimistic.beacon.slot])
    assert actual == expected
    assert {True, False} == {row[0] for row in actual}
    assert len({row[1] for row in actual}) > 3
