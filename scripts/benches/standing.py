"""A statement of account among 10,000 accounts, in units of the same run's ECDSA recoveries."""

import random
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.common.ecdsa import sign, signer_of
from keeper.common.hashing import keccak
from keeper.common.merkle import merkle_root
from keeper.flows.standing.file import fault, file_text, prove, read_file
from keeper.flows.standing.margin_table import parse_table, table_to_json
from keeper.flows.standing.statement import Statement, typed_data
from scripts.benches._figure import at_most, figure
from tests.support.sealed_accounts import EPOCH, GROUP_KEY, NETWORK, VIEW, sheet, trader

ACCOUNTS = 10_000
SECRET = keccak(b"random bytes")
T = TypeVar("T")
RECOVERY_MS = 0.033
"""The time of a recovery on the reference machine, for which the goals are in milliseconds."""


def cpu_ms(run: Callable[[], T], times: int = 5) -> tuple[T, float]:
    """Return a result and the least CPU time of some runs."""
    runs = []
    for _ in range(times):
        start = time.process_time()
        result = run()
        runs.append((time.process_time() - start, result))
    best, result = min(runs, key=lambda timing: timing[0])
    return result, best * 1e3


def verification_error(text: str) -> str | None:
    """Return the verification error of a file, or None."""
    return fault(read_file(text), GROUP_KEY)


def main() -> None:
    """Print every figure."""
    secret, digest = keccak(b"key"), keccak(b"digest")
    signature = sign(secret, digest)
    _, hundred = cpu_ms(lambda: [signer_of(digest, signature) for _ in range(100)])
    unit = hundred / 100
    figure("standing.recovery", unit, "ms")
    book = sheet(ACCOUNTS, rich=34)
    _, sealing = cpu_ms(lambda: merkle_root([row.leaf(EPOCH) for row in book.rows]))
    at_most("standing.keeper.view", sealing / unit, "recoveries", 40 / RECOVERY_MS)
    table, reading = cpu_ms(lambda: parse_table(table_to_json(book)), 1)
    figure("standing.sheet.read", reading, "ms")
    for dollars in (250_000, 25_000, 1_000):
        claim = Statement(NETWORK, VIEW, dollars, 130, "A Lender", keccak(SECRET))
        message = encode_typed_data(full_message=typed_data(claim, SECRET))
        signed = bytes(Account.sign_message(message, trader(3).secret).signature)
        draw = random.Random(1).randrange
        proof, proving = cpu_ms(partial(prove, table, claim, signed, draw))
        text = file_text(proof)
        error, checking = cpu_ms(partial(verification_error, text))
        assert error is None, error
        name = f"standing.{dollars}"
        figure(f"{name}.candidates", len(proof.candidates), "accounts")
        at_most(f"{name}.prove", proving / unit, "recoveries", 50 / RECOVERY_MS)
        at_most(f"{name}.verify", checking / unit, "recoveries", 60 / RECOVERY_MS)
        at_most(f"{name}.file", len(text) / 1_000, "kB", 100)


if __name__ == "__main__":
    main()
