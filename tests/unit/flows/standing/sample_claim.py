"""A claim of solvency, and the secret that it commits to."""

from keeper.common.hashing import keccak
from keeper.flows.standing.statement import SolvencyStatement
from tests.support.models.sealed_accounts import NETWORK, VIEW

SECRET = keccak(b"random bytes")
CLAIM = SolvencyStatement(NETWORK, VIEW, 250_000, 130, "A Lender", keccak(SECRET))
