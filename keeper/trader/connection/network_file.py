"""Read `network.json` with the endpoints that it lists."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from keeper.common.errors import ConfigError
from keeper.common.storage.files import finite_number, parse_json, read_text
from keeper.common.units import ChainId
from keeper.settings import network as descriptor
from keeper.settings.network import NetworkSpec


def load_network(
    network: str | Path, rpc: Mapping[Any, str | Sequence[str]]
) -> tuple[NetworkSpec, dict[ChainId, tuple[str, ...]]]:
    """Return the contents of `network.json`, and its endpoints, which `rpc` overrides.

    Raises:
        ConfigError: the file or an endpoint list is invalid.
    """
    path = network_file(network)
    spec = descriptor.load(path)
    listed = parse_json(read_text(path), finite_number).get("rpc", {})
    return spec, _endpoints(listed, str(path)) | _endpoints(rpc, "rpc")


def network_file(network: str | Path) -> Path:
    """Return the path of `network.json`, given it or its directory."""
    path = Path(network).expanduser()
    return path / "network.json" if path.is_dir() else path


def _endpoints(configured: Any, source: str) -> dict[ChainId, tuple[str, ...]]:
    try:
        endpoints = {
            ChainId(int(chain)): (urls,) if isinstance(urls, str) else tuple(map(str.strip, urls))
            for chain, urls in configured.items()
        }
    except AttributeError, TypeError, ValueError:
        raise ConfigError('"rpc" must map chain ids to lists of URLs', where=source) from None
    if source != "rpc" and any("://" not in url for urls in endpoints.values() for url in urls):
        raise ConfigError('"rpc" may list only HTTP and websocket URLs', where=source)
    return endpoints
