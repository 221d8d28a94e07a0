"""CPU of threshold signing a Bitcoin payment with 32 inputs, in ECDSA recoveries of the same run.

    signer        decode the request, make 32 nonce pairs, decode the call, produce 32 shares
    coordinator   the same for its own shares, decode the others' messages, aggregate, verify

As in every payment, the UTXOs belong to one account and share an address.
"""

import time

from keeper.common.units import Instant
from p2p.frost.batch import MAX_DIGESTS, BatchSigner, Effect, Send, Signed, SigningItem, SigningJob
from p2p.frost.batch_messages import BatchMessage, decode, encode
from scripts.benches._figure import at_most, figure
from scripts.benches.consensus import recovery_ms
from tests.support.frost import deal, seeded

SIZES = ((3, 4), (11, 16), (21, 31))
GOAL = {(11, 16): 25.0}
RUNS = 5


def spent_ms(t: int, n: int, count: int) -> tuple[float, float, int]:
    """Return the CPU of a signer and of the coordinator, and the bytes that one signer is sent."""
    group, shares = deal(t, n)
    draw = seeded(("coins", t, count))
    tweaks = tuple(int.from_bytes(draw(32), "big") % group.suite.group.order for _ in range(2))
    best, sent = [float("inf"), float("inf")], 0
    for run in range(RUNS):
        members = [BatchSigner(shares[i], 1, seeded((run, i))) for i in group.identifiers]
        job = SigningJob(draw(32), tuple(SigningItem(draw(32), tweaks) for _ in range(count)))
        for signer in members:
            signer.allow(job)
        used, read = [0.0] * n, [0] * n
        start = time.process_time()
        effects = members[0].coordinate(Instant(0.0), job.name)
        used[0] += time.process_time() - start
        queue: list[tuple[int, Effect]] = [(0, initial) for initial in effects]
        done = False
        while queue:
            sender, effect = queue.pop(0)
            done = done or isinstance(effect, Signed)
            if isinstance(effect, Send):
                raw, to = encode(effect.message), effect.member
                read[to] += len(raw)
                start = time.process_time()
                message: BatchMessage = decode(raw)
                replies = members[to].receive(sender, message, Instant(0.0))
                used[to] += time.process_time() - start
                queue += [(to, reply) for reply in replies]
        assert done, "the members did not sign"
        best = [min(best[0], used[1]), min(best[1], used[0])]
        sent = read[1]
    return best[0] * 1000, best[1] * 1000, sent


def main() -> None:
    """Print every figure."""
    unit_ms = recovery_ms()
    figure("ECDSA recovery", unit_ms * 1000, "us")
    for t, n in SIZES:
        signer, coordinator, sent = spent_ms(t, n, MAX_DIGESTS)
        name = f"{t}/{n}, a coin of {MAX_DIGESTS}"
        per_input = signer / MAX_DIGESTS / unit_ms
        if (t, n) in GOAL:
            at_most(f"signer {name}", per_input, "recoveries", GOAL[t, n])
        else:
            figure(f"signer {name}", per_input, "recoveries")
        figure(f"coordinator {name}", coordinator / MAX_DIGESTS / unit_ms, "recoveries")
        figure(f"sent to a signer {name}", sent / MAX_DIGESTS, "bytes")


if __name__ == "__main__":
    main()
