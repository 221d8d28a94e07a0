"""Recognise which release deployed a contract, and list the known defects of that release.

Deployed Vyper code is the compiled runtime code followed by the constructor's immutable values.
A contract is recognised by the hash of the first part and the length of the second, so comments
and constructor arguments do not matter. `releases.json` holds the fingerprints of past releases;
those of the current release are computed from its artifacts. Before a released contract is
changed, its `fingerprint` must be added to that file. From version 4 on, addresses follow from the
creation code (keeper/network/deploy/creation.py), so `creation_codes.json` must keep that code too.

Amsterdam is the Ethereum fork that reprices gas.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Any

from eth_abi.abi import encode

from keeper.common.hashing import keccak
from keeper.contracts import artifact, deploy_data

CURRENT_VERSION = 6
"""Contract version that this release deploys. Versions 1 and 2 were both released as 0.1.0."""
PROVEN_VERSIONS = range(4, CURRENT_VERSION + 1)
"""The versions whose addresses follow from their creation code and published arguments."""


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """Identifies deployed code: length and hash of the runtime code, and bytes of immutables."""

    length: int
    digest: str
    immutables: int

    def matches(self, code: bytes) -> bool:
        """Return whether deployed code has this fingerprint."""
        if len(code) != self.length + self.immutables:
            return False
        return keccak(code[: self.length]).hex() == self.digest


@dataclass(frozen=True, slots=True)
class Defect:
    """A defect of one contract in every version below `fixed_in`."""

    contract: str
    fixed_in: int
    loses_funds: bool
    text: str


DEFECTS = (
    Defect("Committee", 2, True, "a stolen group key can install its own committee"),
    Defect("Vault", 2, True, "a stolen group key can empty it despite the hourly limit"),
    Defect("Vault", 2, True, "it cannot migrate, so pool and insurance funds are locked in"),
    Defect("Perps", 2, True, "traders can front-run the oracle, and pool losses are unbounded"),
    Defect("Vault", 2, True, "on Arbitrum, decisions never expire and anyone can undo queued ones"),
    Defect("Vault", 2, True, "a queued withdrawal to a receiver that the token blocks is stuck"),
    Defect("Perps", 2, True, "a position cannot be closed while its market's feed has stopped"),
    Defect("Perps", 2, True, "without keepers, an account can lose its credit twice"),
    Defect("Perps", 2, False, "without keepers, a replayed credit can block an account's exit"),
    Defect("Perps", 2, False, "a liquidated account always pays the maximum bonus"),
    Defect("Awards", 2, False, "a winner loses its lock if the bonus falls below its price"),
    Defect("Bonds", 2, False, "each expired award can delay a bond's withdrawal by a week"),
    Defect("Bonds", 3, True, "a stolen group key can take every bond at once"),
    Defect("Bonds", 3, True, "a finality failure of the hub chain slashes honest members"),
    Defect("Intents", 3, True, "a stolen group key can take every open order undetected"),
    Defect("Escrow", 3, True, "a stolen group key can settle every open flow undetected"),
    Defect("Perps", 3, True, "anyone can liquidate a healthy account that exceeds its credit"),
    Defect("Perps", 3, False, "a forged credit can be made permanent"),
    Defect("Perps", 3, False, "members get no share of the trading fee"),
    Defect("Perps", 3, False, "later prices decide whether an order near its credit is filled"),
    Defect("Perps", 3, False, "anyone can close positions after a sequencer outage of three days"),
    Defect("Breaker", 3, False, "a stolen group key can stop releases and liquidations for good"),
    Defect("Awards", 3, False, "a short chain halt makes the winner miss its turn"),
    Defect("Committee", 3, False, "seals stop if a key rotation takes longer than the grace"),
    Defect("Vault", 3, False, "forged transfers through the zero account are not recovered"),
    Defect("Vault", 3, False, "Amsterdam gas prices can leave deposits uncounted"),
    Defect("Intents", 4, False, "worthless orders can slow every view before rule set 3"),
    Defect("Intents", 4, False, "the winner of an order auction can avoid its rebate"),
    Defect("Perps", 4, False, "a finality stall opens public liquidation before rule set 3"),
    Defect("Perps", 4, False, "an order with a stale feed blocks the account's other orders"),
    Defect("Bonds", 4, False, "slashed bonds go to the deployer"),
    Defect("Vault", 4, False, "a false snapshot can be challenged for only 256 blocks"),
    Defect("Committee", 4, False, "a false head can be proven for only 256 blocks"),
    Defect("Vault", 4, False, "as a successor, it accepts deposits before keepers read it"),
    Defect("Awards", 4, True, "a stolen group key can invent a bonus that another account owes"),
    Defect("Escrow", 4, True, "a stolen group key can open positions beyond the pool's credit"),
    Defect("Vault", 4, True, "a stolen group key can queue more payments than keepers can stop"),
    Defect("Awards", 4, True, "a stolen group key can empty the pool through auction prices"),
    Defect("Perps", 4, True, "forged credits last for a day after their key is revoked"),
    Defect("Perps", 4, True, "a feed that is switched off locks its positions and the pool"),
    Defect("Perps", 4, True, "a trader can drop a priced opening for only the fill fee"),
    Defect("Breaker", 4, False, "a stolen group key can halt a chain until the governor acts"),
    Defect("Perps", 5, False, "early credit is unsafe and stays off, so credit waits for finality"),
    Defect("Perps", 5, False, "a credit forgets the loss of a gain realised after its request"),
    Defect("Perps", 5, False, "without an order delay, traders can front-run a feed that is late"),
    Defect("Perps", 5, False, "an award also closes a position that was reduced or reversed since"),
    Defect("Perps", 5, False, "an owner can cancel an opening for free, by ending its credit"),
    Defect("Perps", 5, False, "an owner can cancel a committed flow's close at a stale feed"),
    Defect("Perps", 5, False, "anyone can close positions at once if their feed fails twice"),
    Defect("Perps", 5, False, "a full pool also refuses openings on the smaller side"),
    Defect("Perps", 5, False, "recent losses keep an owner from lowering its credit"),
    Defect("Awards", 5, False, "a keeper can execute half of a deleveraging, and so break a hedge"),
    Defect("Vault", 5, False, "a deposit protects against liquidation only once it is final"),
    Defect("Perps", 6, False, "closes fill at a frozen feed's price, at the pool's expense"),
    Defect("Perps", 6, False, "after a sequencer outage, a pending order can be a free option"),
    Defect("Perps", 6, False, "a feed that publishes 32 rounds before a fill can cancel the order"),
    Defect("Perps", 6, False, "it has no triggers, so a stop loss needs its owner's computer"),
)


def _cbor_head(data: bytes, at: int) -> tuple[int, int]:
    """Return the value or length in the CBOR head at an offset, and the offset after that head."""
    inline = data[at] & 31
    if inline < 24:
        return inline, at + 1
    end = at + 1 + (1 << (inline - 24))
    return int.from_bytes(data[at + 1 : end], "big"), end


def runtime_layout(creation: bytes) -> tuple[bytes, int]:
    """Return the runtime code in Vyper creation code, and the size of its immutables.

    The compiler ends creation code with the CBOR list (source hash, code size, sizes of the data
    sections, size of the immutables, version) and two bytes that hold the length of this trailer.
    """
    end = len(creation) - int.from_bytes(creation[-2:], "big")
    hash_length, at = _cbor_head(creation, end + 1)
    length, at = _cbor_head(creation, at + hash_length)
    sections, at = _cbor_head(creation, at)
    for _ in range(sections):
        at = _cbor_head(creation, at)[1]  # the code size includes the data sections
    return creation[end - length : end], _cbor_head(creation, at)[0]


def fingerprint(creation: bytes) -> Fingerprint:
    """Return the fingerprint of the code that this creation code deploys."""
    runtime, immutables = runtime_layout(creation)
    return Fingerprint(len(runtime), keccak(runtime).hex(), immutables)


@cache
def _fingerprints(name: str) -> dict[int, Fingerprint]:
    past = json.loads((files("keeper.contracts") / "releases.json").read_text()).get(name, {})
    by_version = {int(version): Fingerprint(**row) for version, row in past.items()}
    if (files("keeper.contracts") / "artifacts" / f"{name}.json").is_file():
        by_version[CURRENT_VERSION] = fingerprint(artifact(name).bytecode)
    return by_version


@cache
def _creation_codes() -> Any:
    return json.loads((files("keeper.contracts") / "creation_codes.json").read_text())


def creation_data(name: str, version: int, *args: object) -> bytes:
    """Return a contract's creation code in one of the `PROVEN_VERSIONS`, with its arguments.

    `args` are those of the current version. An older one may lack the last of them.
    """
    assert version in PROVEN_VERSIONS
    for last_version in range(version, CURRENT_VERSION):  # code is stored under its last version
        if older := _creation_codes().get(str(last_version), {}).get(name):
            types = older["arguments"]
            return bytes.fromhex(older["code"][2:]) + encode(types, args[: len(types)])
    return deploy_data(name, *args)


def release_of(name: str, code: bytes) -> int | None:
    """Return the newest version whose contract of this name has this code, or None."""
    known = _fingerprints(name).items()
    return max((version for version, candidate in known if candidate.matches(code)), default=None)


def defects(versions: Mapping[str, int]) -> list[Defect]:
    """Return the known defects of a deployment, given contract name → version."""
    return [
        defect
        for defect in DEFECTS
        if versions.get(defect.contract, CURRENT_VERSION) < defect.fixed_in
    ]


def describe_versions(versions: Iterable[int]) -> str:
    """Return the version of a deployment, given that of each of its contracts.

    A contract that a release left unchanged counts as the newer version, so the oldest decides.
    """
    oldest = min(versions, default=CURRENT_VERSION)
    age = (
        "the current one" if oldest == CURRENT_VERSION else f"the current one is {CURRENT_VERSION}"
    )
    return f"contract version {oldest} ({age})"


def describe(known_defects: list[Defect]) -> str:
    """Return one line that lists defects and states whether real money is at risk."""
    listed = "; ".join(f"{defect.contract}: {defect.text}" for defect in known_defects)
    if any(defect.loses_funds for defect in known_defects):
        return f"older contracts that must not hold real money. {listed}"
    return f"older contracts with lesser defects, which can still cost money. {listed}"
