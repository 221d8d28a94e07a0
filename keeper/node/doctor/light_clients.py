"""Compare each light client's Gloas settings with the fork schedule of its beacon node."""

import trio

from keeper.chain.light_client.rest import BeaconRest, ScheduledFork
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.units import ChainId
from keeper.node.doctor.finding import Finding, failure, ok, warning
from keeper.settings.sections import LightClientConfig

TIMEOUT_S = 10.0
"""Timeout for one response of a beacon node."""


async def check_gloas(chain: ChainId, settings: LightClientConfig) -> Finding:
    """Read the beacon node's fork schedule and grade the settings against it."""
    check, why = f"chain_{chain}_gloas", f"no answer in {TIMEOUT_S:g} s"
    with trio.move_on_after(TIMEOUT_S):
        try:
            return _graded(chain, settings, await BeaconRest(settings.beacon).gloas())
        except (ConfigError, RemoteFault) as error:
            why = str(error)
    text = f"cannot compare gloas_epoch with the beacon node's fork schedule: {why}"
    return warning(check, text, f"check beacon in [light_client.{chain}]")


def _graded(chain: ChainId, settings: LightClientConfig, fork: ScheduledFork | None) -> Finding:
    check, section, epoch = f"chain_{chain}_gloas", f"[light_client.{chain}]", settings.gloas_epoch
    if fork is None and epoch < 0:
        return ok(check, "the beacon node has no Gloas fork scheduled")
    if fork is None:
        text = f"gloas_epoch is {epoch}, but the beacon node has no Gloas fork scheduled"
        remedy = f"update the beacon node, or remove gloas_epoch and its fork from {section}"
        return failure(check, text, remedy)
    version = "0x" + fork.version.hex()
    theirs = f"Gloas begins at epoch {fork.epoch} with version {version}"
    if epoch == fork.epoch and settings.forks[epoch] == fork.version:
        return ok(check, theirs)
    ours = "gloas_epoch is not set"
    if epoch >= 0:
        ours = f"gloas_epoch is {epoch} with version 0x{settings.forks[epoch].hex()}"
    remedy = (
        f"confirm the fork with a second source, then set gloas_epoch = {fork.epoch} and"
        f' "{fork.epoch}" = "{version}" in the forks of {section}'
    )
    return failure(check, f"{ours}, but the beacon node reports that {theirs}", remedy)
