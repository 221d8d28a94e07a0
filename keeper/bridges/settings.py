"""Build the bridges that the `[bridges.NAME]` sections of `keeper.toml` configure.

`sections.py` declares the keys. This module checks the rules that span several keys or sections. A
lane may appear in only one section, or its capacity would be counted twice. A bridge's modules are
imported by its builder, so a keeper loads only the kinds that it has.

A lane is public if outside parties, not the keepers, sign its messages. A lane that keepers sign
has the trust model `BONDED`, because they post bonds. Hyperlane and CCTP call their number for a
chain its domain, and CCIP its selector.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from itertools import product
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from keeper.bridges.known import (
    ACROSS_CURRENT_SERVICE,
    ACROSS_SERVICE,
    CCTP_SERVICE,
    is_across_pool,
)
from keeper.bridges.port import Bridge, LaneTiming
from keeper.bridges.sections import (
    SECTIONS,
    AcrossSection,
    BridgeSection,
    CcipChain,
    CcipSection,
    CctpSection,
    HyperlaneChain,
    HyperlaneSection,
)
from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.sections import section_of
from keeper.common.units import ChainId, symbol
from keeper.settings.config import Config

if TYPE_CHECKING:
    from keeper.bridges.hyperlane.lane import Hyperlane


def bridges_of(
    sections: Mapping[str, Mapping[str, Any]], verifier: bytes, config_path: str
) -> tuple[Bridge, ...]:
    """Return every configured bridge, in the order of the sections' names.

    Args:
        sections: by name.
        verifier: identifies the keepers' committee as a verifier, 32 bytes.
        config_path: the file, for an error.

    Raises:
        ConfigError: a key is unknown or missing, a value is impossible, or sections do not fit.
    """
    bridges: list[Bridge] = []
    for name, row in sorted(sections.items()):
        try:
            bridge = _bridge(row, verifier, bridges)
            _check_conflicts(bridges, bridge)
        except ValueError as error:
            raise ConfigError(
                f"[bridges.{name}]: {error}",
                where=config_path,
                remedy="docs/how-to/configure-bridges.md shows a section",
            ) from error
        bridges.append(bridge)
    return tuple(bridges)


def bridges_of_home(config: Config) -> tuple[Bridge, ...]:
    """Return the bridges in a keeper's own settings, for uses that need no keeper network.

    Raises:
        ConfigError: see `bridges_of`.
    """
    no_committee = bytes(32)
    return bridges_of(config.bridges, no_committee, str(config.home / "keeper.toml"))


def _bridge(row: Mapping[str, Any], verifier: bytes, earlier: Sequence[Bridge]) -> Bridge:
    kind = str(_required(row.get("kind"), "kind"))
    match section_of(row, SECTIONS[kind]) if kind in SECTIONS else None:
        case HyperlaneSection() as section:
            return _hyperlane(section, verifier, earlier)
        case CcipSection() as section:
            return _ccip(section, verifier)
        case AcrossSection() as section:
            return _across(section)
        case CctpSection() as section:
            return _cctp(section)
        case _:
            raise ValueError(f"kind {kind!r} is not hyperlane, ccip, across or cctp")


def _hyperlane(section: HyperlaneSection, verifier: bytes, earlier: Sequence[Bridge]) -> Bridge:
    from keeper.bridges.hyperlane.lane import Hyperlane, HyperlaneDeployment

    public_security = _public_security(section, "validators", "threshold")
    validators, threshold = tuple[bytes, ...](), 0
    if public_security is None:
        validators, threshold = _quorum(section.validators, section.threshold, "validators")
    deployments = [
        HyperlaneDeployment(
            chain,
            row.domain,
            *_hyperlane_contracts(chain, row, public_security is None),
            row.first_block,
        )
        for chain, row in section.chains.items()
    ]
    _check_chains([deployment.domain for deployment in deployments], "domain")
    route = Hyperlane(
        symbol(section.asset), deployments, validators, threshold,
        verifier=verifier if public_security is None else keccak(b"hyperlane"),
        timing=_timing(section),
        security=BridgeClass.BONDED if public_security is None else public_security,
    )  # fmt: skip
    if not all(_share_relayer(other, route) for other in earlier if isinstance(other, Hyperlane)):
        raise ValueError("it has other validators or contracts than an earlier Hyperlane section")
    return route


def _hyperlane_contracts(
    chain: ChainId, row: HyperlaneChain, keepers_sign: bool
) -> tuple[bytes, bytes, bytes, bytes, bytes]:
    # The hook adds sent messages to a Merkle tree. The module (`ism`) checks their signatures.
    hook = _required(row.hook, f"chains.{chain}.hook") if keepers_sign else None
    module = _required(row.module, f"chains.{chain}.module") if keepers_sign else row.module
    router, mailbox = _address(row.router), _address(row.mailbox)
    return router, mailbox, _address(hook), _address(module), _address(row.token or None)


def _ccip(section: CcipSection, verifier: bytes) -> Bridge:
    from keeper.bridges.ccip.config_checks import CcipDeployment, VerifierCommittee
    from keeper.bridges.ccip.lane import Ccip

    public_security = _public_security(section, "signers", "threshold", "tag")
    committee = VerifierCommittee(tag=b"", signers=(), threshold=0)
    if public_security is None:
        tag = bytes.fromhex(_required(section.tag, "tag").removeprefix("0x"))
        if len(tag) != 4 or not any(tag):
            raise ValueError(f"tag {section.tag!r} is not 4 bytes")
        signers, threshold = _quorum(section.signers, section.threshold, "signers")
        committee = VerifierCommittee(tag, tuple(sorted(signers)), threshold)
    deployments = [
        CcipDeployment(chain, row.selector, first_block=row.first_block, **_ccip_contracts(row))
        for chain, row in section.chains.items()
    ]
    _check_chains([deployment.selector for deployment in deployments], "selector")
    return Ccip(
        symbol(section.asset), section.decimals, deployments, committee,
        verifier=verifier if public_security is None else keccak(b"ccip"), timing=_timing(section),
        security=BridgeClass.BONDED if public_security is None else public_security,
    )  # fmt: skip


def _ccip_contracts(row: CcipChain) -> dict[str, bytes]:
    if not 0 < row.selector < 1 << 64:
        raise ValueError(f"selector {row.selector} is not the number of a chain in CCIP")
    numbers = ("selector", "first_block")
    return {key: _address(getattr(row, key)) for key in row.__struct_fields__ if key not in numbers}


def _across(section: AcrossSection) -> Bridge:
    from keeper.bridges.across.fees import AcrossApi
    from keeper.bridges.across.lane import Across, AcrossDeployment

    deployments = [
        AcrossDeployment(chain, _address(row.pool), _address(row.token), _address(row.handler))
        for chain, row in section.chains.items()
    ]
    _check_chains(section.chains, "section")
    configured = section.service is not None
    official_pools = all(
        is_across_pool(deployment.chain, deployment.pool) for deployment in deployments
    )
    url = _service(section.service, ACROSS_SERVICE) if official_pools or configured else ""
    key = section.api_key.strip()
    if not (key.isascii() and key.isprintable()):
        raise ValueError("api_key contains characters that an HTTP header cannot carry")
    integrator = section.integrator_id.strip().lower().removeprefix("0x")
    if not re.fullmatch("([0-9a-f]{4})?", integrator):
        raise ValueError("integrator_id must be two bytes in hex, such as 0x00ab")
    current_url = ACROSS_CURRENT_SERVICE if key and url == ACROSS_SERVICE else ""
    # `patience_s` is the time after which an unfilled deposit expires and is refunded.
    return Across(
        symbol(section.asset), deployments, section.fee_fixed, section.fee_ppm, section.patience_s,
        verifier=keccak(b"across"), timing=_timing(section),
        api=AcrossApi(url, key, configured, current_url, bytes.fromhex(integrator)),
    )  # fmt: skip


def _cctp(section: CctpSection) -> Bridge:
    from keeper.bridges.cctp.lane import Cctp, CctpDeployment

    deployments = [
        CctpDeployment(
            chain, row.domain, *map(_address, (row.messenger, row.transmitter, row.token))
        )
        for chain, row in section.chains.items()
    ]
    _check_chains([deployment.domain for deployment in deployments], "domain")
    return Cctp(
        symbol(section.asset), deployments, section.fee_ppm,
        _service(section.service, CCTP_SERVICE), verifier=keccak(b"cctp"), timing=_timing(section),
    )  # fmt: skip


def _required[T](value: T | None, key: str) -> T:
    if value is None:
        raise ValueError(f"{key} is missing")
    return value


def _address(text: str | None) -> bytes:
    """Return an address, or empty bytes for an unset key. No contract or signer is at zero."""
    if text is None:
        return b""
    raw = bytes.fromhex(text.removeprefix("0x"))
    if len(raw) != 20 or not any(raw):
        raise ValueError(f"{text!r} is not an address")
    return raw


def _public_security(
    section: HyperlaneSection | CcipSection, *keeper_settings: str
) -> BridgeClass | None:
    """Return the trust model of a public lane, or None if keepers sign for it.

    `keeper_settings` names the settings that only a lane signed by keepers may have.
    """
    if section.security is None:
        return None
    name = section.security.strip().upper()
    if name not in BridgeClass.__members__:
        raise ValueError(f"security is one of {', '.join(BridgeClass.__members__).lower()}")
    for key in keeper_settings:
        if getattr(section, key) is not None:
            raise ValueError(f"a public lane, which has security, cannot have {key}")
    return BridgeClass[name]


def _quorum(
    texts: Sequence[str] | None, threshold: int | None, key: str
) -> tuple[tuple[bytes, ...], int]:
    needed, signers = _required(threshold, "threshold"), tuple(map(_address, _required(texts, key)))
    if len(set(signers)) != len(signers) or not 0 < needed <= len(signers):
        raise ValueError(f"{key} must be different, and at least as many as the threshold")
    return signers, needed


def _check_chains(numbers: Collection[int], key: str) -> None:
    if len(numbers) < 2 or len(set(numbers)) != len(numbers):
        raise ValueError(f"a bridge needs at least two chains, each with a {key} of its own")


def _timing(section: BridgeSection) -> LaneTiming:
    p95_ms = section.p95_s * 1000
    p50_ms = p95_ms // 2 if section.p50_s is None else section.p50_s * 1000
    if not 0 < p50_ms <= p95_ms:
        raise ValueError("p50_s must be above 0 and at most p95_s")
    return LaneTiming(p50_ms, p95_ms)


def _service(url: str | None, default: str) -> str:
    url = default if url is None else url
    if urlsplit(url).scheme not in ("http", "https") or not urlsplit(url).hostname:
        raise ValueError(f"service {url!r} is not an http address")
    return url.rstrip("/")


def _check_conflicts(earlier: Sequence[Bridge], bridge: Bridge) -> None:
    """Reject a bridge that repeats a lane."""
    for other, crossing in product(earlier, bridge.crossings()):
        if crossing in other.crossings() and other.address(crossing) == bridge.address(crossing):
            raise ValueError("an earlier section has the same lane")


def _share_relayer(route: Hyperlane, other: Hyperlane) -> bool:
    """Return whether one relayer can serve both routes; a public route needs none."""
    if not route.validators or not other.validators:
        return True
    if (route.validators, route.threshold) != (other.validators, other.threshold):
        return False
    contracts, other_contracts = (
        {end.chain: (end.domain, end.mailbox, end.hook, end.ism) for end in bridge.deployments}
        for bridge in (route, other)
    )
    return contracts == other_contracts
