"""Compare each light client's settings with its beacon node: chain, trusted root and Gloas.

This is a check of `keeper doctor`. Gloas is a hard fork of Ethereum's consensus layer, and
`gloas_epoch` is negative while it is not configured. Epochs and slots are the beacon chain's.
"""

import time
from contextlib import closing, suppress
from pathlib import Path

import trio

from keeper.chain.light_client.rest import BeaconRest, ScheduledFork
from keeper.chain.light_client.service import spec_of
from keeper.chain.light_client.spec import ForbiddenUpdate
from keeper.chain.light_client.ssz import BadEncoding
from keeper.chain.light_client.trust import TrustedState, TrustStore, from_bootstrap
from keeper.common.errors import ConfigError, RemoteFault, StoreError
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.node.doctor.finding import Finding, failure, ok, warning
from keeper.settings.sections import LightClientConfig

TIMEOUT_S = 10.0
"""Timeout for one response of a beacon node."""


async def check_trust(chain: ChainId, settings: LightClientConfig, database: Path) -> Finding:
    """Check that the settings name the beacon node's chain, and that the client can start."""
    check, reason = f"chain_{chain}_light_client", f"no answer in {3 * TIMEOUT_S:g} s"
    with trio.move_on_after(3 * TIMEOUT_S):
        try:
            return await _trust(check, chain, settings, _stored(chain, settings, database))
        except (ConfigError, RemoteFault) as error:
            reason = str(error)
    text = f"cannot compare the genesis and trusted_root with the beacon node: {reason}"
    return warning(check, text, f"check beacon in [light_client.{chain}]")


def _stored(chain: ChainId, settings: LightClientConfig, database: Path) -> TrustedState | None:
    with suppress(StoreError, BadEncoding), closing(Store(database, read_only=True)) as store:
        return TrustStore(store, chain, spec_of(settings), settings.trusted_root).load()
    return None


async def _trust(
    check: str, chain: ChainId, settings: LightClientConfig, state: TrustedState | None
) -> Finding:
    beacon, spec = BeaconRest(settings.beacon), spec_of(settings)
    section, root = f"[light_client.{chain}]", settings.trusted_root
    versions = [version for _, version in spec.forks]
    if versions != sorted(versions):
        text = "the versions in forks do not rise with their epochs, so some are another chain's"
        return failure(check, text, f"correct forks in {section}")
    served_chain, genesis_time, validators = await beacon.identity()
    if served_chain not in (0, chain):  # 0 if the node does not report its chain
        text = f"the beacon node belongs to chain {served_chain}, not {chain}"
        return failure(check, text, f"correct beacon in {section}")
    if (genesis_time, validators) != (settings.genesis_time, settings.genesis_validators_root):
        text = (
            f"the beacon node reports genesis_time {genesis_time} and genesis_validators_root"
            f" 0x{validators.hex()[:64]}, which differ from the settings"
        )
        return failure(check, text, f"confirm them with a second source, and correct {section}")
    remedy = f"set trusted_root in {section} to a recent finalized block's root"
    try:
        state = state or from_bootstrap(
            spec, root, await beacon.bootstrap(root, spec.committee_size)
        )
    except (RemoteFault, ForbiddenUpdate) as error:
        return failure(check, f"the light client cannot start from trusted_root: {error}", remedy)
    slot = state.finalized.beacon.slot
    current_slot = (int(time.time()) - genesis_time) // settings.seconds_per_slot
    if current_slot - slot > spec.max_age(current_slot):
        return failure(
            check, f"the trusted slot {slot:,} is older than the trusting period", remedy
        )
    return ok(check, f"the light client trusts slot {slot:,}")


async def check_gloas(chain: ChainId, settings: LightClientConfig) -> Finding:
    """Read the beacon node's fork schedule and grade the settings against it."""
    check, reason = f"chain_{chain}_gloas", f"no answer in {TIMEOUT_S:g} s"
    with trio.move_on_after(TIMEOUT_S):
        try:
            return _grade_gloas(chain, settings, await BeaconRest(settings.beacon).gloas())
        except (ConfigError, RemoteFault) as error:
            reason = str(error)
    text = f"cannot compare gloas_epoch with the beacon node's fork schedule: {reason}"
    return warning(check, text, f"check beacon in [light_client.{chain}]")


def _grade_gloas(
    chain: ChainId, settings: LightClientConfig, fork: ScheduledFork | None
) -> Finding:
    check, section, epoch = f"chain_{chain}_gloas", f"[light_client.{chain}]", settings.gloas_epoch
    if fork is None and epoch < 0:
        return ok(check, "the beacon node has no Gloas fork scheduled")
    if fork is None:
        text = f"gloas_epoch is {epoch}, but the beacon node has no Gloas fork scheduled"
        remedy = f"update the beacon node, or remove gloas_epoch and its fork from {section}"
        return failure(check, text, remedy)
    version = "0x" + fork.version.hex()
    reported = f"Gloas begins at epoch {fork.epoch} with version {version}"
    if epoch == fork.epoch and settings.forks[epoch] == fork.version:
        return ok(check, reported)
    configured = "gloas_epoch is not set"
    if epoch >= 0:
        configured = f"gloas_epoch is {epoch} with version 0x{settings.forks[epoch].hex()}"
    remedy = (
        f"confirm the fork with a second source, then set gloas_epoch = {fork.epoch} and"
        f' "{fork.epoch}" = "{version}" in the forks of {section}'
    )
    return failure(check, f"{configured}, but the beacon node reports that {reported}", remedy)
