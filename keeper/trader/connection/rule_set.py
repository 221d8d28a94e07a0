"""Read the rule set in force from the hub, because network.json has only the first one."""

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hex_input import read_address
from keeper.contracts.records.committee import FIRST_EPOCH, rule_set_in
from keeper.settings.rules import RULE_SETS
from keeper.trader.connection.reader import NetworkReader
from p2p.types import Member

_LAST_READ: dict[bytes, tuple[int, int]] = {}
"""A descriptor's digest → (epoch, rule set), so that the members are read once in an epoch."""


def rule_set_in_force(reader: NetworkReader) -> int:
    """Return the committee's rule set, or the last known one if the hub does not show it."""
    spec, hub = reader.spec, reader.spec.chain(reader.spec.hub)
    read_in, known = _LAST_READ.get(spec.digest(), (FIRST_EPOCH, spec.rule_set))
    committee, bonds = hub.contract("Committee"), hub.contract("Bonds")
    if known >= RULE_SETS[-1] or committee is None or bonds is None:
        return known
    try:
        (epoch,) = reader.read(hub.id, committee, "Committee", "current")
        if epoch <= read_in:
            return known
        (config,) = reader.read(hub.id, committee, "Committee", "config", epoch)
        (addresses,) = reader.read(hub.id, committee, "Committee", "members", epoch)
        members = tuple(
            Member(read_address(one), reader.read(hub.id, bonds, "Bonds", "peer", one)[0])
            for one in addresses
        )
    except (LocalError, RemoteFault):
        return known
    known = rule_set_in(spec, epoch, config, members) or known
    _LAST_READ[spec.digest()] = epoch, known
    return known
