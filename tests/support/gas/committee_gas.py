"""Execution gas of seals: verify only, with the epoch registry, with a replay slot.

Every figure is one transaction with cold storage, without the 21,000 and the calldata. Committees
of 3/4 … 21/31 sign for real with FROST, so that "flat in t" is measured; q ECDSA recovers of a
finality certificate stand beside it.
"""

from keeper.common.hashing import keccak
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.signer import seal_digest
from tests.support.contracts import NETWORK, ContractEnv, members, voted
from tests.support.signing.keys import deal, seeded

SIZES = ((3, 4), (5, 7), (11, 16), (21, 31))
CONFIG = keccak(b"config")
ROOT = keccak(b"root")
Figures = dict[str, tuple[int, int | None]]
"""Name → (gas, the most it should be)."""


def _signed(env: ContractEnv, t: int, n: int, view: int) -> tuple[int, bytes, tuple[int, int, int]]:
    group, shares = deal(t, n, seed=("gas", t))
    digest = seal_digest(NETWORK, 1, view, ROOT)
    chosen = group.identifiers[:t]
    nonces = [generate_nonces(shares[i], seeded(("gas", t, i))) for i in chosen]
    package = SigningPackage(digest, sorted_commitments([n.commitments for n in nonces]))
    session = SigningSession(group, package)
    signature_shares = {i: sign(session, shares[i], n) for i, n in zip(chosen, nonces, strict=True)}
    signature = aggregate(session, signature_shares)
    assert isinstance(signature, Signature)
    return int.from_bytes(group.x_only, "big"), digest, signature.evm()


def gas_figures(sizes: tuple[tuple[int, int], ...] = SIZES) -> Figures:
    """Return every figure; names sort by what is measured, then by committee."""
    figures: Figures = {}
    for t, n in sizes:
        env = ContractEnv(exact=True)
        env.deploy("Committee", NETWORK, 10, 100)
        px, digest, evm = _signed(env, t, n, 5)
        env.call("Committee", "genesis", 1, px, CONFIG, members(n), sender="deployer")
        name = f"{t}/{n}"
        only = env.call("Committee", "verify_bip340", px, digest, *evm)
        registry = env.call("Committee", "verify_seal", 1, 5, ROOT, *evm)
        with_replay_slot = env.call("Committee", "take", (1, 5, ROOT, *evm))
        fields, sigs = voted(ROOT, signers=range(t))
        votes = env.call("Committee", "verify_votes", *fields, sigs)
        assert only.value
        assert registry.value
        assert votes.value
        figures[f"verify only {name}"] = (only.execution, 4_600)
        figures[f"verify with registry {name}"] = (registry.execution, 9_200)
        figures[f"verify with replay slot {name}"] = (with_replay_slot.execution, 32_000)
        figures[f"{t} x ecrecover {name}"] = (votes.execution, None)
    return figures
