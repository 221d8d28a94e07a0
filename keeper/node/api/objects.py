"""The objects of /readyz, and those of /status that the node itself supplies."""

from typing import Any

from keeper.common.json_object import ApiObject, Json

ServiceRows = list[Json[Any]]
"""Objects that the guard or the liquidator declares."""


class ReadinessEntry(ApiObject):
    """A reason or a note of `/readyz`."""

    code: str  # for programs, such as `chain`, `venue`, `gas` or `guard`
    text: str  # for people


class ReadinessResponse(ApiObject):
    """The response of `/readyz`."""

    ready: bool  # true if there are no reasons
    reasons: list[Json[ReadinessEntry]]  # why the keeper cannot work
    notes: list[Json[ReadinessEntry]]  # problems that do not stop it


class HealthStatus(ApiObject):
    """The content of `/readyz` as `/status` has it."""

    ready: bool  # true if there are no reasons
    reasons: list[tuple[str, str]]  # each as a code and a text
    notes: list[tuple[str, str]]  # each as a code and a text


class KeeperStatus(ApiObject):
    """The keys of `/status` on every keeper, together with those of `PoliciesStatus`."""

    version: str  # the keeper's release
    mode: str  # `off`, `shadow`, `dry` or `live`
    health: Json[HealthStatus]  # the readiness


class PolicyRow(ApiObject):
    """A running policy. Counts and amounts cover the last 30 days."""

    kind: str  # the kind of work, such as `liquidation`
    policy: str  # its name
    mode: str  # the mode of this kind
    state: str  # `starting`, `running`, `paused` or `failing`
    error: str  # why it fails, or why its settings cannot be used
    code_hash: str  # the hash of the running code
    checked: bool  # whether that code has passed `keeper policy check`
    source_differs: bool  # whether the source was edited since
    isolation: str  # what confines its process, in words; empty until it has loaded
    isolated: bool  # whether the kernel denies it files, network and processes, and limits memory
    bids: int  # the tasks that it tried to win
    won: int  # the tasks that it won
    lost: dict[str, int]  # the tasks that it lost, by cause
    predicted_uusd: int  # the expected profit
    realised_uusd: int  # its income and rewards, less its gas, fees and penalties


class PoliciesStatus(ApiObject):
    """The keys of `/status` that describe the policies."""

    policies: dict[str, dict[str, str]]  # the `policy` and the `mode` of each kind
    policy_status: list[Json[PolicyRow]]  # the running policies
    net_uusd: int  # all income less all costs, since the keeper was set up
