"""Check which release deployed a chain's contracts. Deployed contracts cannot be upgraded.

This is a check of `keeper doctor`. Amsterdam is an Ethereum hard fork that changes gas costs.
"""

from collections.abc import Iterator, Mapping

from keeper.common.units import ChainId
from keeper.contracts.releases import defects, describe, describe_versions, release_of
from keeper.node.doctor.finding import Finding, advice, ok, warning

_UPGRADE_PAGE = "docs/how-to/upgrade.md"
_FIRST_AMSTERDAM_SAFE_VAULT = 3
"""The first vault version that reports deposits to the circuit breaker without a gas limit."""


def check_releases(
    chain: ChainId, codes: Mapping[str, bytes], amsterdam: bool
) -> Iterator[Finding]:
    """Report the version, unknown code, known defects, and vaults that Amsterdam can break.

    Args:
        chain: the chain's id.
        codes: contract name → deployed code, with the vault that currently takes deposits.
        amsterdam: whether the chain has already activated that fork.
    """
    releases = {name: release_of(name, code) for name, code in sorted(codes.items()) if code}
    versions = {name: version for name, version in releases.items() if version is not None}
    if unknown := sorted(releases.keys() - versions.keys()):
        yield warning(
            f"chain_{chain}_code",
            f"the code of {', '.join(unknown)} belongs to no known release",
            "check network.json with the network's founders, or install a newer release",
        )
    check, version = f"chain_{chain}_release", describe_versions(versions.values())
    if known_defects := defects(versions):
        grade = warning if any(defect.loses_funds for defect in known_defects) else advice
        yield grade(check, f"{version}: {describe(known_defects)}", f"see {_UPGRADE_PAGE}")
    elif versions and not unknown:
        yield ok(check, f"{version}: no known defects, but not audited")
    vault = versions.get("Vault", _FIRST_AMSTERDAM_SAFE_VAULT)
    if vault < _FIRST_AMSTERDAM_SAFE_VAULT:
        when = "since this chain activated" if amsterdam else "once this chain activates"
        remedy = (
            "move the balances to a new vault: keeper network vault new, guard, then hand-over"
            " (14 days)"
            if vault > 1
            else "this vault cannot migrate: owners must withdraw or exit"
        )
        yield warning(
            f"chain_{chain}_amsterdam",
            f"{when} the Amsterdam fork, the vault can fail to count deposits of a token that it"
            " does not hold yet, and releases of that token then revert",
            f"{remedy}; see {_UPGRADE_PAGE}",
        )
