"""Deal new shares of the same key within an epoch. A new committee always gets a new key.

A dealer is a member that splits its FROST signing share s_i among the receivers. t is the signing
threshold, and λ_i is the dealer's Lagrange coefficient.

At least t old members each deal a polynomial with f(0) = λ_i·s_i, to any set of receivers and with
any threshold (Desmedt–Jajodia, Wong–Wing). This replaces a dead keeper, or a lost share.

Resharing keeps the group key, so members that unbond could sign forever with their old shares. That
is why a committee change needs a new key. Every dealt value is committed to, so each check
identifies the faulty dealer. The caller encrypts and authenticates, as in key generation.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from p2p.frost import polynomial
from p2p.frost.aggregate import Signature
from p2p.frost.dkg import Blame, CeremonyFault, Round1Package, prove, share_fits, verify_proof
from p2p.frost.group import Element, RandomBytes, random_secret
from p2p.frost.keys import GroupKey, KeyShare, lagrange, make_shares
from p2p.frost.secret import Secret
from p2p.frost.suite import Identifier


@dataclass(frozen=True, slots=True)
class Dealing:
    """One dealer's output: a public commitment and a secret share for each receiver."""

    dealer: Identifier
    commitment: tuple[Element, ...]
    shares: Mapping[Identifier, Secret] = field(repr=False)


def reshare(
    share: KeyShare,
    dealers: Sequence[Identifier],
    receivers: Sequence[Identifier],
    min_signers: int,
    random_bytes: RandomBytes,
) -> Dealing:
    """Deal this member's weighted share anew; `dealers` are the old members who all do so."""
    group = share.group.suite.group
    weight = lagrange(share.identifier, dealers, group.order)
    coefficients = [group.scale(share.signing_share, weight)]
    coefficients += [random_secret(group, random_bytes) for _ in range(min_signers - 1)]
    commitment = tuple(map(group.base_multiply_secret, coefficients))
    shares = {i: group.polynomial(coefficients, i) for i in receivers}
    return Dealing(share.identifier, commitment, shares)


def accept_reshare(
    old: GroupKey,
    identifier: Identifier,
    receivers: Sequence[Identifier],
    min_signers: int,
    commitments: Mapping[Identifier, Sequence[Element]],
    shares: Mapping[Identifier, Secret],
) -> KeyShare | Blame:
    """Return this receiver's share of the old key, or the faulty dealers.

    `commitments` are of exactly the dealers that were agreed on, at least `old.min_signers`;
    `shares` are the values that each of them dealt to `identifier`.

    Raises:
        ValueError: the dealers are too few, or not all are old members.
    """
    dealers = sorted(commitments)
    if len(dealers) < old.min_signers or not set(dealers) <= set(old.verifying_shares):
        raise ValueError("dealers must be a quorum of the old members")
    group, faults = old.suite.group, []
    for i in dealers:
        weight = lagrange(i, dealers, group.order)
        if len(commitments[i]) != min_signers:
            faults.append((i, CeremonyFault.WRONG_LENGTH))
        elif commitments[i][0] != group.multiply(old.verifying_shares[i], weight):
            faults.append((i, CeremonyFault.BAD_PROOF))
    if faults:
        return Blame(tuple(faults))
    secret = _sum_checked(old, identifier, commitments, shares)
    if isinstance(secret, Blame):
        return secret
    total = polynomial.add_all(group, [commitments[i] for i in dealers])
    public = {i: polynomial.evaluate(group, total, i) for i in receivers}
    key = GroupKey(
        old.suite,
        min_signers,
        old.verifying_key,
        make_shares((i, element) for i, element in public.items() if element is not None),
    )
    return KeyShare(identifier, secret, key)


class ReshareParticipant:
    """One member's side of a reshare, with the steps of `p2p.frost.dkg.Participant`.

    A dealer holds an old share; any other receiver only verifies and keeps its shares.
    Identifier i is the same participant in the old set and in the new one.
    """

    def __init__(
        self,
        old: GroupKey,
        share: KeyShare | None,
        identifier: Identifier,
        dealers: Sequence[Identifier],
        receivers: Sequence[Identifier],
        min_signers: int,
        random_bytes: RandomBytes,
        context: bytes,
    ) -> None:
        self._old, self._random_bytes, self._context = old, random_bytes, context
        self.identifier, self._receivers = identifier, tuple(receivers)
        self._dealers, self._min_signers = tuple(dealers), min_signers
        self._commitments: dict[Identifier, tuple[Element, ...]] = {}
        self._dealing: Dealing | None = None
        self._proof: Signature | None = None
        if identifier in self._dealers:
            if share is None or share.group != old or share.identifier != identifier:
                raise ValueError("a dealer needs its share of the old key")
            group = old.suite.group
            self._dealing = reshare(share, dealers, receivers, min_signers, random_bytes)
            weight = lagrange(identifier, dealers, group.order)
            constant = group.scale(share.signing_share, weight)
            public = self._dealing.commitment[0]
            self._proof = prove(old.suite, identifier, constant, public, random_bytes, context)

    def round1(self) -> Round1Package:
        """Return a dealer's package."""
        assert self._dealing is not None
        assert self._proof is not None
        return Round1Package(self.identifier, self._dealing.commitment, self._proof)

    def round2(
        self, packages: Mapping[Identifier, Round1Package]
    ) -> dict[Identifier, Secret] | Blame:
        """Check every dealer's package; return the shares to deal, none from a mere receiver."""
        group, faults = self._old.suite.group, []
        for i in self._dealers:
            package = packages.get(i)
            if package is None:
                faults.append((i, CeremonyFault.MISSING))
                continue
            weight = lagrange(i, self._dealers, group.order)
            expected = group.multiply(self._old.verifying_shares[i], weight)
            if len(package.commitment) != self._min_signers:
                faults.append((i, CeremonyFault.WRONG_LENGTH))
            elif package.commitment[0] != expected or not verify_proof(
                self._old.suite, package, self._context
            ):
                faults.append((i, CeremonyFault.BAD_PROOF))
            self._commitments[i] = package.commitment
        if faults:
            return Blame(tuple(faults))
        if self._dealing is None:
            return {}
        shares = self._dealing.shares.items()
        return {i: Secret(share.buffer) for i, share in shares if i != self.identifier}

    def own_share(self) -> Secret:
        """Return the share that a dealer deals to itself."""
        assert self._dealing is not None
        return Secret(self._dealing.shares[self.identifier].buffer)

    def finalize(self, shares: Mapping[Identifier, Secret]) -> KeyShare | Blame:
        """Return the new share of the old key, or the faulty dealers."""
        return accept_reshare(
            self._old,
            self.identifier,
            self._receivers,
            self._min_signers,
            self._commitments,
            shares,
        )

    def wipe(self) -> None:
        """Wipe the dealt shares."""
        if self._dealing is not None:
            for share in self._dealing.shares.values():
                share.wipe()

    def __repr__(self) -> str:
        return f"ReshareParticipant({self.identifier}, hidden)"

    def __reduce_ex__(self, protocol: object) -> str:
        raise TypeError("a reshare participant is never pickled or copied")


def _sum_checked(
    old: GroupKey,
    identifier: Identifier,
    commitments: Mapping[Identifier, polynomial.Commitment],
    shares: Mapping[Identifier, Secret],
) -> Secret | Blame:
    """Return the sum of the dealt shares, each checked against its commitment."""
    group, faults = old.suite.group, []
    total: Secret | None = None
    for i in sorted(commitments):
        if i not in shares:
            faults.append((i, CeremonyFault.MISSING))
        elif not share_fits(old.suite, commitments[i], identifier, shares[i]):
            faults.append((i, CeremonyFault.BAD_SHARE))
        else:
            total = shares[i] if total is None else group.add(total, shares[i])
    if faults or total is None:
        return Blame(tuple(faults))
    return total
