"""Check the configuration of a CCIP lane's contracts before anything is sent over it.

    origin        router ─▶ on-ramp ─▶ off-ramp there    resolver ─▶ verifier    not cursed
                  registry ─▶ pool ─▶ pool and token there
    destination   off-ramp ─▶ on-ramp, and one verifier: the resolver's, with the right signers
                  registry ─▶ pool ─▶ pool and token of the origin    not cursed

A lane is cursed if CCIP's Risk Management Network (RMN) has halted it. The router is the users'
entry point, the on-ramp emits messages, and the off-ramp delivers them. The verifier checks their
signatures, and the resolver maps a version tag to a verifier. The registry names each token's pool.

Each check is one read and its expected result. The owner of a router, ramp, resolver or pool can
change these in one transaction. A second on-ramp, signer, verifier version or remote pool would
allow a payout without a deposit, so each must be the only one.
Layouts: OnRamp, OffRamp, TokenPool, CommitteeVerifier and VersionedVerifierResolver 2.0.0.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from keeper.bridges.ccip.calls import cursed_read
from keeper.bridges.port import BridgeRead
from keeper.chain.port import Call
from keeper.common.abi import address, calldata, decode_output, word
from keeper.common.units import ChainId

LOCKING_POOL = "LockReleaseTokenPool 2.0.0"
MINTING_POOLS = frozenset(
    f"{name} 2.0.0"
    for name in (
        *("BurnMintTokenPool", "BurnFromMintTokenPool", "BurnWithFromMintTokenPool"),
        "CrossChainPoolToken",
    )
)
"""Pools that pay out by their right to mint. Apart from these, only `LOCKING_POOL` is accepted."""
_ON_RAMP = "(uint64,address,uint32,address)"
_DEST_CHAIN_CONFIG = (
    "(address,uint64,uint8,bool,uint16,uint16,uint32,address,address[],address[],bytes)"
)
"""Router, …, verifiers that every message needs, default verifiers, off-ramp."""
_OFF_RAMP = "(uint64,uint16,address,address,uint32)"
_SOURCE_CHAIN_CONFIG = "(address,bool,bytes[],address[],address[])"
"""Router, enabled, on-ramps, verifiers by default, verifiers every message needs."""
MAX_RESPONSE_BYTES = 8192
"""The largest valid response, with 200 signers. Entries of a list of byte strings may all point
to the same bytes, so a crafted megabyte could decode to gigabytes.
"""
_UNEXPECTED_RESPONSE = "its contracts do not answer as CCIP 2.0's do"


@dataclass(frozen=True, slots=True)
class CcipDeployment:
    """A token's CCIP contracts on one chain.

    Args:
        chain, selector: the chain ID, and the chain's number in CCIP.
        router, on_ramp, off_ramp, registry, rmn: CCIP's contracts; `rmn` is the RMN's proxy.
        resolver: the verifier's address as the ramps know it.
        verifier: the contract behind the resolver.
        token, pool: the token, and the pool that locks, burns, releases or mints it.
        lock_box: holds the locked tokens; empty if the pool mints and burns.
        first_block: the block from which the relayer reads messages.
    """

    chain: ChainId
    selector: int
    router: bytes
    on_ramp: bytes
    off_ramp: bytes
    registry: bytes
    rmn: bytes
    resolver: bytes
    verifier: bytes
    token: bytes
    pool: bytes
    lock_box: bytes = b""
    first_block: int = 0


@dataclass(frozen=True, slots=True)
class VerifierCommittee:
    """The bridge's signers, `threshold` of whom must sign a message with the 4-byte version tag.

    Signers are sorted by ascending address, the order of a proof and of their turns to deliver.
    """

    tag: bytes
    signers: tuple[bytes, ...]
    threshold: int


@dataclass(frozen=True, slots=True)
class ConfigCheck:
    """One read, and the lane's fault if the result is not the expected one."""

    read: BridgeRead
    abi_types: tuple[str, ...]
    is_expected: Callable[[tuple[Any, ...]], bool]
    fault: str

    def evaluate(self, answer: bytes) -> str:
        """Return the fault, or an empty string if the result is the expected one."""
        if len(answer) > MAX_RESPONSE_BYTES:
            return _UNEXPECTED_RESPONSE
        try:
            result = decode_output(self.abi_types, answer)
        except ValueError:
            return _UNEXPECTED_RESPONSE
        return "" if self.is_expected(result) else self.fault


def lane_checks(
    origin: CcipDeployment, destination: CcipDeployment, committee: VerifierCommittee, decimals: int
) -> tuple[ConfigCheck, ...]:
    """Return all checks, starting with the curses. Signers are checked only if keepers sign."""
    return (
        _curse_check(origin, destination),
        _curse_check(destination, origin),
        *_origin_checks(origin, destination),
        *_destination_checks(destination, origin, committee),
        *_pool_checks(origin, destination, decimals),
        *_pool_checks(destination, origin, decimals),
    )


def _curse_check(local: CcipDeployment, remote: CcipDeployment) -> ConfigCheck:
    read = cursed_read(local.chain, local.rmn, remote.selector)
    return ConfigCheck(
        read, ("bool",), lambda result: result == (False,), f"cursed on chain {local.chain}"
    )


def _read(local: CcipDeployment, to: bytes, signature: str, *values: Any) -> BridgeRead:
    return BridgeRead(local.chain, Call(to, calldata(signature, *values)))


def _is_address(expected: bytes) -> Callable[[tuple[Any, ...]], bool]:
    return lambda result: address(result[0]) == expected


def _is_only_verifier(resolver: bytes, default: Any, mandated: Any) -> bool:
    """Return whether a ramp's default and mandatory verifier lists name only this resolver."""
    default_verifiers, mandated_verifiers = (
        [address(entry) for entry in verifiers] for verifiers in (default, mandated)
    )
    return default_verifiers == [resolver] and mandated_verifiers in ([], [resolver])


def _origin_checks(origin: CcipDeployment, destination: CcipDeployment) -> tuple[ConfigCheck, ...]:

    def lane(result: tuple[Any, ...]) -> bool:
        router, *_, mandated, default, off_ramp = result[0]
        addresses_match = address(router) == origin.router and off_ramp == destination.off_ramp
        return addresses_match and _is_only_verifier(origin.resolver, default, mandated)

    def static_config_matches(result: tuple[Any, ...]) -> bool:
        selector, rmn, _, registry = result[0]
        actual = (selector, address(rmn), address(registry))
        return actual == (origin.selector, origin.rmn, origin.registry)

    return (
        ConfigCheck(
            _read(origin, origin.router, "getOnRamp(uint64)", destination.selector),
            ("address",), _is_address(origin.on_ramp), "its router uses another on-ramp",
        ),
        ConfigCheck(
            _read(origin, origin.on_ramp, "getStaticConfig()"),
            (_ON_RAMP,), static_config_matches, "its on-ramp has another chain, registry or RMN",
        ),
        ConfigCheck(
            _read(origin, origin.on_ramp, "getDestChainConfig(uint64)", destination.selector),
            (_DEST_CHAIN_CONFIG,), lane, "its on-ramp has another router, off-ramp or verifier",
        ),
        ConfigCheck(
            _read(
                origin, origin.resolver, "getOutboundImplementation(uint64,bytes)",
                destination.selector, b""
            ),
            ("address",), _is_address(origin.verifier), "another verifier takes its messages",
        ),
    )  # fmt: skip


def _destination_checks(
    receiver: CcipDeployment, sender: CcipDeployment, committee: VerifierCommittee
) -> tuple[ConfigCheck, ...]:

    def lane(result: tuple[Any, ...]) -> bool:
        router, enabled, on_ramps, default, mandated = result[0]
        addresses_match = address(router) == receiver.router and tuple(on_ramps) == (
            word(sender.on_ramp),
        )
        return (
            enabled and addresses_match and _is_only_verifier(receiver.resolver, default, mandated)
        )

    def static_config_matches(result: tuple[Any, ...]) -> bool:
        selector, _, rmn, registry, _ = result[0]
        actual = (selector, address(rmn), address(registry))
        return actual == (receiver.selector, receiver.rmn, receiver.registry)

    def versions(result: tuple[Any, ...]) -> bool:
        implementations = [(tag, address(verifier)) for tag, verifier in result[0]]
        return implementations == [(committee.tag, receiver.verifier)]

    def signed(result: tuple[Any, ...]) -> bool:
        signers, threshold = result
        signers_match = tuple(sorted(map(address, signers))) == committee.signers
        return signers_match and threshold == committee.threshold

    checks = (
        ConfigCheck(
            _read(receiver, receiver.router, "isOffRamp(uint64,address)", sender.selector,
            receiver.off_ramp),
            ("bool",), lambda result: result == (True,), "its router does not know the off-ramp",
        ),
        ConfigCheck(
            _read(receiver, receiver.off_ramp, "getStaticConfig()"),
            (_OFF_RAMP,), static_config_matches, "its off-ramp has another chain, registry or RMN",
        ),
        ConfigCheck(
            _read(receiver, receiver.off_ramp, "getSourceChainConfig(uint64)", sender.selector),
            (_SOURCE_CHAIN_CONFIG,), lane,
            "its off-ramp is closed, or has another on-ramp or verifier",
        ),
    )  # fmt: skip
    if not committee.signers:
        return checks
    return (
        *checks,
        ConfigCheck(
            _read(receiver, receiver.resolver, "getAllInboundImplementations()"),
            ("(bytes4,address)[]",), versions, "another verifier checks its messages",
        ),
        ConfigCheck(
            _read(receiver, receiver.verifier, "getSignatureConfig(uint64)", sender.selector),
            ("address[]", "uint8"), signed, "its verifier has other signers or another threshold",
        ),
    )  # fmt: skip


def _pool_checks(
    local: CcipDeployment, remote: CcipDeployment, decimals: int
) -> tuple[ConfigCheck, ...]:
    """Return the checks of a token's pool and its link to the other chain."""
    pool = local.pool
    kinds = {LOCKING_POOL} if local.lock_box else MINTING_POOLS
    checks = [
        ConfigCheck(
            _read(local, local.registry, "getPool(address)", local.token),
            ("address",), _is_address(pool), "another pool serves its token",
        ),
        ConfigCheck(
            _read(local, pool, "getRemoteToken(uint64)", remote.selector),
            ("bytes",), lambda result: result == (word(remote.token),),
            "its pool has another remote token",
        ),
        ConfigCheck(
            _read(local, pool, "getRemotePools(uint64)", remote.selector),
            ("bytes[]",), lambda result: tuple(result[0]) == (word(remote.pool),),
            "each pool must list the other as its only remote pool",
        ),
        ConfigCheck(
            _read(local, pool, "typeAndVersion()"),
            ("string",), lambda result: result[0] in kinds, "its pool is of another kind",
        ),
        ConfigCheck(
            _read(local, pool, "getTokenDecimals()"),
            ("uint8",), lambda result: result == (decimals,), "its token has other decimals",
        ),
        ConfigCheck(
            _read(local, pool, "getDynamicConfig()"),
            ("address", "address", "address"), _is_address(local.router),
            "its pool uses another router",
        ),
        ConfigCheck(
            _read(local, pool, "getAdvancedPoolHooks()"),
            ("address",), _is_address(bytes(20)), "its pool has unsupported hooks",
        ),
    ]  # fmt: skip
    if local.lock_box:
        checks.append(
            ConfigCheck(
                _read(local, pool, "getLockBox()"),
                ("address",), _is_address(local.lock_box), "its pool uses another lock box",
            )
        )  # fmt: skip
    return tuple(checks)
