"""Read the group key that a proof must be sealed with from the hub's `Committee` contract.

The descriptor is `network.json`.
"""

from pathlib import Path

from keeper.common.errors import ConfigError, FlowkeeperError


class NoActiveKeyError(FlowkeeperError):
    """The hub has no active key for a proof's network and epoch, so the proof is not valid."""


def key_on_hub(descriptor: Path | None, rpc: list[str] | None, network: bytes, epoch: int) -> int:
    """Return an epoch's active group key.

    Raises:
        NoActiveKeyError: the descriptor is another network's, or the epoch's key is not active.
        ConfigError: no descriptor or endpoint is given, or the hub has no such contract.
        UnreachableError: no endpoint of the hub answered.
    """
    if descriptor is None:
        raise ConfigError("no key to trust is given", remedy="add --network FILE or --group-key")
    # These imports are slow, and a check against --group-key does not need them.
    from keeper.cli.init import parse_endpoints
    from keeper.trader.connection.network_file import load_network
    from keeper.trader.connection.session import Connection

    spec, endpoints = load_network(descriptor, parse_endpoints(rpc) if rpc else {})
    if spec.id != network or not 0 <= epoch < 2**32:
        raise NoActiveKeyError("the file is about another network than the descriptor")
    committee = spec.chain(spec.hub).contract("Committee")
    if committee is None:
        raise ConfigError(f"there is no Committee on chain {spec.hub}", where=str(descriptor))
    connection = Connection(spec, endpoints, bytes(20), None)

    def read(function: str) -> int:
        return int(connection.read(spec.hub, committee, "Committee", function, epoch)[0])

    if not read("is_active"):
        raise NoActiveKeyError(
            f"the key of its epoch {epoch} is unknown, expired or revoked; ask for a new file"
        )
    return read("group_key")
