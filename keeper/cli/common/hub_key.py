"""Read the group key that a proof must be sealed with from the hub's `Committee` contract."""

from pathlib import Path

from keeper.common.errors import ConfigError


def key_on_hub(
    descriptor: Path | None, rpc: list[str] | None, network: bytes, epoch: int
) -> int | str:
    """Return an epoch's active key, or the reason why a proof of that epoch is not valid.

    Raises:
        ConfigError: no descriptor is given.
    """
    from keeper.cli.common.trader import open_client  # slow import, not needed offline

    if descriptor is None:
        raise ConfigError("no key to trust is given", remedy="add --network FILE or --group-key")
    placeholder = "0x" + "11" * 20  # a client needs an owner, which these views ignore
    connection = open_client(descriptor, Path(), rpc, None, address=placeholder).connection
    hub = connection.spec.chain(connection.spec.hub)
    if connection.spec.id != network or not 0 <= epoch < 2**32:
        return "the file is about another network than the descriptor"
    committee = connection.address(hub, "Committee")
    (active,), (key,) = (
        connection.read(hub.id, committee, "Committee", function, epoch)
        for function in ("is_active", "group_key")
    )
    if not active:
        return f"the key of its epoch {epoch} is unknown, expired or revoked; ask for a new file"
    return int(key)
