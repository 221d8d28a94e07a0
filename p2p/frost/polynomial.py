"""Polynomials in the exponent: a dealer's commitment, against which its shares are checked.

In FROST key generation, a dealer picks a secret polynomial f with coefficients a_k, and sends
member x the share f(x). G is the group's generator.

    F(x) = Σ φ_k·x^k with φ_k = a_k·G        f(x)·G = F(x) for every honest share

A malicious dealer can make a sum of commitments the identity, so a coefficient is an element or
None (the identity). All values here are public, and all operations take variable time.
"""

from collections.abc import Sequence

from p2p.frost.group import Element, Group

Commitment = Sequence[Element | None]


def add(group: Group, elements: Sequence[Element | None]) -> Element | None:
    """Return the sum, None for the identity."""
    present = [element for element in elements if element is not None]
    if not present:
        return None
    try:
        return group.sum(present)
    except ValueError:
        return None


def evaluate(group: Group, commitment: Commitment, x: int) -> Element | None:
    """Return F(x) by Horner's rule, quick for small x."""
    total = commitment[-1]
    for coefficient in reversed(commitment[:-1]):
        scaled = None if total is None else group.multiply(total, x)
        total = add(group, (scaled, coefficient))
    return total


def add_all(group: Group, commitments: Sequence[Commitment]) -> list[Element | None]:
    """Return the coefficient-wise sum of commitments of one length."""
    return [add(group, column) for column in zip(*commitments, strict=True)]
