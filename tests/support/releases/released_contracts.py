"""Creation code of past releases, read from the repository's history."""

import json
import subprocess
from functools import cache
from typing import Any

import pytest
from eth_abi.abi import encode
from eth_utils.abi import get_abi_input_types

from keeper.contracts import artifact, deploy_data
from keeper.contracts.releases import CURRENT_VERSION, runtime_layout
from tests.support.shared_data import ROOT

GRACE_S = 60
"""The time without liquidations after a pause, which `Breaker` took before version 7."""
COMMITS = {
    1: "e64771d",
    2: "57c5806",
    3: "8f0754b9",
    4: "e9c6f473",
    5: "217e123b",
    6: "d4fd431e",
    7: "f4d2b5b7",
}


def sample_code(creation: bytes) -> bytes:
    """Return the code that this creation code deploys, with all immutables zero."""
    runtime, immutables = runtime_layout(creation)
    return runtime + bytes(immutables)


@cache
def _released_artifact(name: str, version: int) -> Any:
    path = f"{COMMITS[version]}:keeper/contracts/artifacts/{name}.json"
    done = subprocess.run(["git", "show", path], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip(f"needs {path} in the git history")
    return json.loads(done.stdout)


def released_creation(name: str, version: int) -> bytes:
    """Return a released contract's creation code; skip the test in a clone without history."""
    return bytes.fromhex(_released_artifact(name, version)["bytecode"][2:])


def creation_data(name: str, version: int, *args: object) -> bytes:
    """Return a version's creation code with those of the arguments that it takes.

    `Awards` took the address of `Bonds` before version 7. Without it, only ranked keepers execute.
    """
    is_current = version == CURRENT_VERSION
    abi = artifact(name).abi if is_current else _released_artifact(name, version)["abi"]
    constructors = [row for row in abi if row["type"] == "constructor"]
    types = get_abi_input_types(constructors[0]) if constructors else []  # type: ignore[arg-type]
    if is_current:
        return deploy_data(name, *args[: len(types)])
    if name == "Breaker":
        args = (*args[:2], GRACE_S, *args[2:])
    args += (bytes(20),) if name == "Awards" else ()
    return released_creation(name, version) + encode(types, args[: len(types)])


def released_abi(name: str, version: int) -> tuple[Any, ...]:
    return tuple(_released_artifact(name, version)["abi"])


def released_code(name: str, version: int) -> bytes:
    """Return the code that a released contract has on chain, with all immutables zero."""
    return sample_code(released_creation(name, version))
