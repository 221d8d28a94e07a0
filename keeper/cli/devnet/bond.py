"""The option `--bond` of a devnet and of the keepers that join it."""

from keeper.cli.network.bond import ether_text, parse_wei
from keeper.common.errors import ConfigError
from keeper.devnet.launch import SMALLEST_BOND_WEI

LARGEST_BOND_WEI = 10**24
"""No devnet's traders can exhaust it, and its µUSD fit the integers that a policy receives."""


def parse_bond(text: str) -> int:
    """Return the option's wei, or raise a `ConfigError`."""
    wei = parse_wei(text, "--bond")
    if not SMALLEST_BOND_WEI <= wei <= LARGEST_BOND_WEI:
        raise ConfigError(
            f"a devnet takes no bond of {text} ETH",
            where="--bond",
            remedy=f"choose {ether_text(SMALLEST_BOND_WEI)} to {ether_text(LARGEST_BOND_WEI)}",
        )
    return wei
