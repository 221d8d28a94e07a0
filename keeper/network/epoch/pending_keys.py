"""Read the keys that the chains hold for the next epoch, and say what replaces a lost one.

An epoch ends when every chain has installed the same key, and no contract replaces an installed
key. A key that one chain has installed is therefore the only one that can complete the change.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.chain.index.table import Table
from keeper.common.formatting import chain_name, utc_time
from keeper.common.units import ChainId
from keeper.contracts.records.committee import installed, pending
from keeper.settings.network import NetworkSpec
from keeper.snapshot.committee.rotation import Rotation


@dataclass(frozen=True, slots=True)
class NamedKey:
    """The group key of an epoch, and the hash of the committee that has generated it."""

    epoch: int
    group_key: int
    config: bytes


@dataclass(frozen=True, slots=True)
class PendingKey(NamedKey):
    """A key that anyone can activate from `ready_at` on, by its chain's clock.

    `installed_on` is a chain on which that has happened, and `lacking_on` are then the chains that
    have another key or none.
    """

    ready_at: int
    installed_on: ChainId | None = None
    lacking_on: tuple[ChainId, ...] = ()

    def text(self, *, counts_seconds: bool) -> str:
        """Return a clause with the deadline, or with the chain that has installed the key."""
        if self.installed_on is not None:
            text = f"a change to epoch {self.epoch} is installed on {chain_name(self.installed_on)}"
            others = ", ".join(map(chain_name, self.lacking_on))
            return f"{text} and cannot be activated on {others}" if others else text
        when = utc_time(self.ready_at) if counts_seconds else f"block {self.ready_at:,}"
        return f"a change to epoch {self.epoch} is pending, and anyone can activate it from {when}"

    def replacement(self, state: Rotation | None) -> str:
        """Return what replaces this key in an agreed state, for operators who lack its record."""
        if self.installed_on is not None or (state and state.group_key == self.group_key):
            return "Nothing replaces that key any more, so only its record helps."
        if state and state.group_key:
            return (
                "The members have agreed on another key. It replaces that one if they propose it on"
                " every chain before the activation, so keep them running."
            )
        start = "Only a new key ceremony replaces that key, and"
        if state and state.selected:
            return (
                f"{start} it needs every selected keeper. Before the deadline, start them all, or"
                " bond and run another keeper in place of one that is lost."
            )
        return (
            f"{start} none is under way. Before the deadline, bring the newcomer back, or bond and"
            " run another keeper that qualifies for a seat."
        )


def pending_keys(
    network: NetworkSpec, tables: Mapping[ChainId, Table], epoch: int
) -> list[PendingKey]:
    """Return an epoch's installed keys if there are any, else its proposed ones, earliest first."""
    done, proposed = list[PendingKey](), list[PendingKey]()
    for spec in (spec for spec in network.chains if spec.id in tables):
        if one := installed(spec, tables[spec.id], epoch):
            lacking = _chains_without(network, tables, epoch, one.group_key)
            done.append(PendingKey(epoch, one.group_key, one.config, 0, spec.id, lacking))
        elif change := pending(spec, tables[spec.id], epoch):
            proposed.append(PendingKey(epoch, change.group_key, change.config, change.ready_at))
    earliest: dict[int, PendingKey] = {}
    for key in done or sorted(proposed, key=lambda key: key.ready_at):
        earliest.setdefault(key.group_key, key)
    return list(earliest.values())


def _chains_without(
    network: NetworkSpec, tables: Mapping[ChainId, Table], epoch: int, group_key: int
) -> tuple[ChainId, ...]:
    """Return the chains with contracts on which a key is neither installed nor proposed."""
    chains = []
    for spec in (spec for spec in network.chains if spec.id in tables and not spec.ledger):
        table = tables[spec.id]
        own = installed(spec, table, epoch) or pending(spec, table, epoch)
        if own is None or own.group_key != group_key:
            chains.append(spec.id)
    return tuple(chains)
