"""The helper `Close`: liquidation, sale and the loan's return as one call that pays or reverts.

It has no owner and no settings, so one serves everybody on a chain. It is created through the
deterministic deployer that most chains have, at an address that follows from its code: whatever
stands there is this very contract, and nobody has to be believed about it.
"""

from dataclasses import dataclass
from enum import IntEnum

from keeper.chain.port import Call as Read
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import artifact, decode_result, encode_call
from keeper.contracts.port import Call
from keeper.venues.uniswap_v3 import Dex

NAME = "Close"
DEPLOYER = bytes.fromhex("4e59b44847b379578588920ca78fbf26c0b4956c")
"""github.com/Arachnid/deterministic-deployment-proxy: the same on every chain that has it."""
SALT = bytes(32)
RETURNED_PPM = 200_000
"""It clears every allowance and balance it makes, for which a chain gives back most: a fifth of all
gas is the limit (EIP-3529)."""
DEPLOY_GAS = 1_500_000
MISSING = (
    "this chain has no helper contract yet;"
    " to send without own funds, create it first: `keeper venue deploy-helper`"
)


class FlashLoanSource(IntEnum):
    """Who pays until the collateral is sold; the numbers of `Close`."""

    OWN = 0
    POOL = 1
    MORPHO = 2


@dataclass(frozen=True, slots=True)
class ClosingJob:
    """One liquidation at a pool of Aave v3: `cover` is the most to repay, in the debt's unit."""

    pool: bytes
    borrower: bytes
    debt: bytes
    collateral: bytes
    cover: int


def helper_address() -> bytes:
    """Return where `Close` stands on every chain that has it (EIP-1014)."""
    code = keccak(artifact(NAME).bytecode)
    return keccak(b"\xff" + DEPLOYER + SALT + code)[12:]


def helper_code() -> bytes:
    """Return what stands there: without a constructor, creation code only copies and returns it."""
    made = artifact(NAME).bytecode  # PUSH2 size, PUSH2 start, PUSH2 0, CODECOPY, …
    size, start = int.from_bytes(made[1:3], "big"), int.from_bytes(made[4:6], "big")
    return made[start : start + size]


def helper_read() -> Read:
    """Return a read that is answered where `Close` stands."""
    return Read(helper_address(), encode_call(NAME, "version"))


def deploy(chain: ChainId) -> Call:
    """Return the call that creates it."""
    return Call(chain, DEPLOYER, SALT + artifact(NAME).bytecode)


def _exit(dex: Dex, path: bytes) -> tuple[bytes, bool, bytes]:
    return dex.router, dex.newer, path


def close(
    job: ClosingJob,
    dex: Dex,
    path: bytes,
    lender: tuple[FlashLoanSource, bytes],
    least: int,
    chain: ChainId,
) -> Call:
    """Return the call that closes at Aave and keeps at least `least` of the debt's token."""
    kind, where = lender
    fields = (job.pool, job.borrower, job.debt, job.collateral, job.cover)
    data = encode_call(NAME, "close", fields, _exit(dex, path), where, int(kind), least)
    return Call(chain, helper_address(), data)


def redeem(
    job: ClosingJob, share: bytes, dex: Dex, path: bytes, least: int, chain: ChainId
) -> Call:
    """Return the call that turns `cover` shares of a pool into the debt's token."""
    fields = (job.pool, job.borrower, job.debt, job.collateral, job.cover)
    data = encode_call(NAME, "redeem", fields, share, _exit(dex, path), least)
    return Call(chain, helper_address(), data)


def close_morpho(
    morpho: bytes,
    market: tuple[bytes, bytes, bytes, bytes, int],
    borrower: bytes,
    amounts: tuple[int, int],
    way: tuple[Dex, bytes],
    least: int,
) -> Call:
    """Return the call that closes at Morpho Blue; one of (collateral, shares) is 0."""
    data = encode_call(NAME, "close_morpho", morpho, market, borrower, *amounts, _exit(*way), least)
    return Call(way[0].chain, helper_address(), data)


def profit_of(output: bytes) -> int:
    """Return the profit in the debt's token, from either call's answer."""
    return int(decode_result(NAME, "close", output)[0])
