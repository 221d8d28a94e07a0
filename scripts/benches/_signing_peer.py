"""Compare threshold signing with the Zcash Foundation's crate, in the Taproot suite.

Both sides run on one thread, take turns, and decode their inputs. Signers share no computation.
Ours calls libsecp256k1, and the crate is a release build that uses k256. Each step counts with its
least CPU time, and a whole signature is a commitment and a share per signer, and one aggregation.

libsecp256k1 multiplies each signer's point separately. The crate multiplies all at once, so it
gains with the committee's size.
"""

from collections import defaultdict
from contextlib import closing

from p2p.frost.suite import TAPROOT_SUITE
from tests.support.figures import figure
from tests.support.signing.keys import deal
from tests.support.signing.rust import Members, OwnMembers, RustMembers, name

SIZES = (3, 4), (11, 16), (21, 31)
ROUNDS = 15
STEPS = "commit", "sign", "aggregate"


def _sign_once(side: Members, signers: list[str], times_s: dict[str, list[float]]) -> None:
    commits = {i: side.ask("commit", member=i) for i in signers}
    commitments = {i: answer["commitments"] for i, answer in commits.items()}
    package = {"message": "07" * 32, "commitments": commitments}
    signs = {i: side.ask("sign", member=i, **package) for i in signers}
    shares = {i: answer["share"] for i, answer in signs.items()}
    result = side.ask("aggregate", shares=shares, **package)
    assert "signature" in result, result
    times_s["commit"] += [answer["cpu"] for answer in commits.values()]
    times_s["sign"] += [answer["cpu"] for answer in signs.values()]
    times_s["aggregate"].append(result["cpu"])


def _compare(sides: dict[str, Members], least: int, members: int) -> None:
    group, keys = deal(least, members, TAPROOT_SUITE, "bench")
    signers = [name(i) for i in group.identifiers[:least]]
    times_s: dict[str, dict[str, list[float]]] = {label: defaultdict(list) for label in sides}
    for side in sides.values():
        side.load(keys.values())
    for _ in range(ROUNDS):
        for label, side in sides.items():
            _sign_once(side, signers, times_s[label])
    prefix, whole_ms = f"signing.{least}_of_{members}", {}
    for label in sides:
        step_ms = {step: 1_000 * min(times_s[label][step]) for step in STEPS}
        whole_ms[label] = least * (step_ms["commit"] + step_ms["sign"]) + step_ms["aggregate"]
        for step, value in (step_ms | {"whole": whole_ms[label]}).items():
            figure(f"{prefix}.{label}.{step}", value, "ms")
    figure(f"{prefix}.cpu_against_peer", whole_ms["own"] / whole_ms["peer"], "x")


def signing() -> None:
    """Print the figures of each committee size."""
    with closing(RustMembers(TAPROOT_SUITE)) as rust:
        for size in SIZES:
            _compare({"own": OwnMembers(TAPROOT_SUITE), "peer": rust}, *size)
