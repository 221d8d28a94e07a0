"""Built-in deployments of the bridges CCTP and Across, and their tokens (`known.toml`).

CCTP is Circle's USDC bridge. Its fast transfers are signed before finality and its standard ones
after. `keeper bridge add` writes these deployments into keeper.toml.
"""

import json
import tomllib
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from importlib.resources import files
from typing import Any

from keeper.common.units import ChainId

CCTP_SERVICE = "https://iris-api.circle.com"
CCTP_TESTNET_SERVICE = "https://iris-api-sandbox.circle.com"
ACROSS_SERVICE = "https://app.across.to/api"
ACROSS_CURRENT_SERVICE = "https://api.across.to/v1"
BRIDGED_USDC = ("USDC.e", "USDbC")
ASSETS = {"cctp": ("USDC",), "across": ("USDC", "USDT", "WETH")}
_STANDARD_S = 1_140
"""Time of a standard CCTP transfer from a chain that is not built in: that of Ethereum."""
CCTP_FEE_PPM = 1_400
"""Circle's highest published fee for a fast transfer, 14 basis points."""
_ACROSS_FEE_PPM = 2_000
_ACROSS_FEE_FIXED = {"USDC": 2 * 10**6, "USDT": 2 * 10**6, "WETH": 10**15}


@cache
def table() -> dict[str, Any]:
    """Return the content of `known.toml`."""
    return tomllib.loads((files("keeper.bridges") / "known.toml").read_text(encoding="utf-8"))


def _is_testnet(chain: ChainId) -> bool:
    return str(chain) in table()["testnets"]


def _chain(chain: ChainId) -> Mapping[str, Any]:
    chains = table()["testnets" if _is_testnet(chain) else "chains"]
    entry: Mapping[str, Any] = chains.get(str(chain), {})
    return entry


def chain_name(chain: ChainId) -> str:
    """Return "base (8453)" for a built-in chain and "chain 31501" for another."""
    return f"{_chain(chain)['name']} ({chain})" if _chain(chain) else f"chain {chain}"


def chain_ids() -> dict[str, ChainId]:
    """Return the IDs of the built-in main networks by name."""
    return {row["name"]: ChainId(int(chain)) for chain, row in table()["chains"].items()}


def native_symbol(chain: ChainId) -> str:
    """Return the symbol of a built-in chain's gas token, or an empty string."""
    return str(_chain(chain).get("native", ""))


def tokens(chain: ChainId) -> dict[str, bytes]:
    """Return the built-in tokens of a chain by symbol."""
    return {
        name: bytes.fromhex(address[2:])
        for name, address in _chain(chain).get("tokens", {}).items()
    }


def token_symbol(chain: ChainId, token: bytes) -> str:
    """Return the symbol of a built-in token, or an empty string."""
    return next((name for name, address in tokens(chain).items() if address == token), "")


def describe_token(chain: ChainId, token: bytes) -> str:
    """Return a token's address, and its name if it is built in."""
    name = token_symbol(chain, token)
    if name in BRIDGED_USDC:
        name = f"bridged {name}"
    elif name == "USDC":
        name = "native USDC"
    return f"{name} (0x{token.hex()})" if name else f"0x{token.hex()}"


def cctp_domain(chain: ChainId) -> int | None:
    """Return CCTP's number for a built-in chain (its domain)."""
    domain: int | None = _chain(chain).get("cctp", {}).get("domain")
    return domain


def cctp_standard_s(chain: ChainId) -> int:
    """Return how long Circle takes to attest a standard transfer from a chain."""
    return int(_chain(chain).get("cctp", {}).get("standard_s", _STANDARD_S))


def is_across_pool(chain: ChainId, pool: bytes) -> bool:
    """Return whether an address is Across's official contract (SpokePool) on its chain."""
    return bool(_chain(chain).get("across", {}).get("pool", "").lower() == "0x" + pool.hex())


def supported(kind: str, asset: str, chains: Iterable[ChainId]) -> list[ChainId]:
    """Return those of the chains on which a bridge for an asset is built in.

    Testnets count only without two main networks, because a burn there mints on no main network.
    """
    if asset not in ASSETS.get(kind, ()):
        return []
    found = sorted(chain for chain in chains if kind in _chain(chain) and asset in tokens(chain))
    main = [chain for chain in found if not _is_testnet(chain)]
    return main if len(main) > 1 or main == found else list(filter(_is_testnet, found))


def section(kind: str, asset: str, chains: Collection[ChainId]) -> dict[str, Any]:
    """Return the `[bridges.NAME]` section for chains that `supported` returned."""
    row: dict[str, Any] = {"kind": kind, "asset": asset}
    is_test = any(map(_is_testnet, chains))
    contracts = table()["testnet_cctp" if is_test else "cctp"]
    if kind == "cctp":
        service = CCTP_TESTNET_SERVICE if is_test else CCTP_SERVICE
        row |= {"fee_ppm": CCTP_FEE_PPM, "service": service}
    else:
        row |= {"fee_ppm": _ACROSS_FEE_PPM, "fee_fixed": _ACROSS_FEE_FIXED[asset]}
        row |= {"service": ACROSS_SERVICE}
    deployments = {}
    for chain in chains:
        known = _chain(chain)
        deployment = {"domain": cctp_domain(chain), **contracts} if kind == "cctp" else known[kind]
        deployments[str(chain)] = {**deployment, "token": known["tokens"][asset]}
    return row | {"p95_s": 30, "chains": deployments}


def section_name(kind: str, asset: str, chains: Iterable[ChainId] = ()) -> str:
    """Return the name under which a built-in section is written. Testnets get their own."""
    return f"{asset.lower()}_{kind}" + ("_testnet" if any(map(_is_testnet, chains)) else "")


def section_text(name: str, row: Mapping[str, Any]) -> str:
    """Return a section as TOML."""

    def lines(header: str, values: Mapping[str, Any]) -> str:
        pairs = (f"{key} = {json.dumps(values[key])}\n" for key in values if key != "chains")
        return f"\n[{header}]\n" + "".join(pairs)

    chain_sections = (
        lines(f"bridges.{name}.chains.{chain}", deployment)
        for chain, deployment in row["chains"].items()
    )
    return lines(f"bridges.{name}", row) + "".join(chain_sections)
