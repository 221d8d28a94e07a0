"""Change a policy's mode on a node, one step at a time: off → shadow → dry → live.

In shadow mode a policy only decides, in dry mode its transactions are simulated, and in live mode
they are sent.

Each policy has its own mode. A new policy starts in shadow mode, and the rest of the node
continues. The node's mode is the default and the upper bound for all policies. It is raised when a
policy needs that, and the other policies keep their modes.

Only the affected lines of `keeper.toml` change, and comments are preserved. The file is replaced
atomically.
"""

from collections.abc import Callable
from pathlib import Path

from keeper.common.errors import ConfigError
from keeper.settings.config import LIQUIDATION, Config, load
from keeper.settings.editing import change_settings, changed_text
from keeper.settings.sections import MODES, POLICY_KINDS


def promote_home(
    home: Path, kind: str, policy: str, to: str, failed_check: Callable[[], str]
) -> dict[str, str]:
    """Set a home's policy of one kind and its mode. Return the old and the new state.

    Args:
        home: the node's directory, which holds `keeper.toml`.
        kind: the kind of policy.
        policy: its name as the node will resolve it.
        to: the new mode.
        failed_check: returns the check that the policy fails, if any; called only for dry and live.

    Raises:
        ConfigError: the kind or mode is unknown, a mode would be skipped, or a check fails.
    """
    if kind not in POLICY_KINDS:
        raise ConfigError(
            f"{policy} is of kind {kind}, which no keeper runs",
            where="keeper.toml",
            remedy=f"a keeper runs policies of kind {', '.join(sorted(POLICY_KINDS))}",
        )
    if to not in MODES:
        raise ConfigError(f"unknown mode {to!r}", where="--to", remedy=f"one of {', '.join(MODES)}")
    before = load(home)
    # `policy_modes` maps each kind to its policy's name and effective mode. `Config.modes` has only
    # the entries written in [modes].
    is_current = before.policy_modes.get(kind, {}).get("policy") == policy
    old_mode = before.mode_of(kind) if kind in before.policy_modes else "off"
    old_rank, new_rank = MODES.index(old_mode), MODES.index(to)
    if not is_current and new_rank > MODES.index("shadow"):
        raise ConfigError(
            f"{policy} never ran here as its {kind} policy",
            where=str(home),
            remedy="promote it to shadow first; there it decides and sends nothing",
        )
    if new_rank > old_rank + 1:
        raise ConfigError(
            f"{old_mode} to {to} skips {MODES[old_rank + 1]}",
            where=str(home),
            remedy=f"promote it to {MODES[old_rank + 1]} first and look at what it does",
        )
    if new_rank > MODES.index("shadow") and (failure := failed_check()):
        raise ConfigError(
            f"{policy} does not pass its checks with this keeper's settings: {failure}",
            where="keeper policy check",
            remedy="fix the reported problem; shadow mode needs no check",
        )
    node_mode = max(before.node.mode, to, key=MODES.index)
    raised = {"mode": node_mode} if node_mode != before.node.mode else {}
    change_settings(
        home, {"node": raised, "policies": {kind: policy}, "modes": _modes(before, kind, to)}
    )
    previous = before.policy_modes.get(kind, {}).get("policy", policy)
    change = {
        "kind": kind,
        "policy": policy,
        **({"replaces": previous} if previous != policy else {}),
        "was": old_mode,
        "mode": to,
        "node": node_mode,
        "next": "restart the keeper to apply the change",
    }
    if before.standalone and kind != LIQUIDATION and to != "off":
        change["warning"] = f"a standalone keeper runs no {kind} policy; join a network first"
    return change


def name_policy(home: Path, kind: str, policy: str, *, write: bool = True) -> None:
    """Set the name of a home's policy of one kind. Without `write`, only check that this works.

    Raises:
        ConfigError: the file's layout does not allow it.
    """
    (change_settings if write else changed_text)(home, {"policies": {kind: policy}})


def _modes(before: Config, kind: str, to: str) -> dict[str, str]:
    """Return the modes to write so that only this policy's mode changes."""
    if MODES.index(to) > MODES.index(before.node.mode):
        others = {
            name: entry["mode"] for name, entry in before.policy_modes.items() if name != kind
        }
        return others | ({kind: to} if kind in before.modes else {})
    return {kind: to} if to != before.node.mode or kind in before.modes else {}
