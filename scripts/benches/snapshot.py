"""The state tree against its peers in the same run, and the cost of dust accounts to a view.

Peers: npm @openzeppelin/merkle-tree 1.0.8, murky-tree 1.2.0, multiproof 0.1.10 (in an environment
of its own, since it needs an older eth-abi). All hash the same rows and must find the same root.
"""

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from eth_abi.abi import encode

from keeper.chain.index.table import IndexedLog
from keeper.common.hashing import BACKEND, keccak, type_hash
from keeper.common.merkle import merkle_root, verify_proof
from keeper.contracts.records.perps import CREDIT_REQUESTED_TOPIC
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.margin.tree import STATE_TYPE, Tree, state_leaf
from keeper.network.epoch.member import rules
from scripts.benches._figure import at_least, at_most, figure
from tests.support.clearing_model import ETH, USD, USDC, A, B, ClearingEnv, address, trader

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / ".cache"
KINDS = ["bytes32", "uint256", "bytes32", "uint64", "bytes32", "uint32"]
LEAVES = 10_000
BALANCE = type_hash("Balance(bytes32,address,uint256)")
POSITION = type_hash("Position(bytes32,bytes32,int256,int256,int256)")
NPM = "1.0.8"
MULTIPROOF = "0.1.10"
NODE_SCRIPT = """
import { StandardMerkleTree } from "@openzeppelin/merkle-tree";
import { readFileSync } from "node:fs";
const { kinds, rows } = JSON.parse(readFileSync(0, "utf8"));
let best = Infinity, tree;
for (let i = 0; i < 3; i++) {
  const start = process.cpuUsage();
  tree = StandardMerkleTree.of(rows, kinds, { sortLeaves: false });
  const used = process.cpuUsage(start);
  best = Math.min(best, (used.user + used.system) / 1e6);
}
const start = process.cpuUsage();
for (let i = 0; i < 200; i++) tree.getProof(i * 37);
const used = process.cpuUsage(start);
const proof = (used.user + used.system) / 2e8;
process.stdout.write(JSON.stringify({ root: tree.root, seconds: best, proof }));
"""
PYTHON_SCRIPT = """
import json, sys, time
kinds, rows, module = (lambda d: (d["kinds"], d["rows"], d["module"]))(json.load(sys.stdin))
raw = lambda row: [bytes.fromhex(x[2:]) if x.startswith("0x") else int(x) for x in row]
rows = [raw(row) for row in rows]
tree_type = __import__(module).StandardMerkleTree
best = float("inf")
for _ in range(2):
    start = time.process_time()
    if module == "murky_tree":
        tree = tree_type.of(rows, kinds, sort_leaves=False)
    else:
        tree = tree_type.of(rows, kinds)
    best = min(best, time.process_time() - start)
print(json.dumps({"root": tree.root, "seconds": best}))
"""


def best_cpu(run: object, times: int = 5) -> float:
    """Return the least CPU seconds of some runs."""
    assert callable(run)
    best = float("inf")
    for _ in range(times):
        start = time.process_time()
        run()
        best = min(best, time.process_time() - start)
    return best


def state_leaves(entries: list[tuple[bytes, bytes]]) -> list[bytes]:
    """Return the state leaves of accounts with the hashes of their legs."""
    return [state_leaf(at, account, 1, digest) for at, (account, digest) in enumerate(entries)]


def rows_of(entries: list[tuple[bytes, bytes]]) -> list[list[str]]:
    """Return the fields of every state leaf as text."""
    tag = "0x" + type_hash(STATE_TYPE).hex()
    return [
        [tag, str(at), "0x" + account.hex(), "1", "0x" + digest.hex(), "0"]
        for at, (account, digest) in enumerate(entries)
    ]


def npm_peer(rows: list[list[str]]) -> dict[str, object] | None:
    """Return the measurements of the npm peer, or None if node or npm is missing."""
    node, npm = shutil.which("node"), shutil.which("npm")
    folder = CACHE / "npm" / "openzeppelin-merkle-tree"
    if node is None or npm is None:
        return None
    if not (folder / "node_modules").exists():
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "package.json").write_text('{"private":true,"type":"module"}')
        package = f"@openzeppelin/merkle-tree@{NPM}"
        subprocess.run([npm, "install", "--no-audit", "--no-fund", package], cwd=folder, check=True)
    script = folder / "bench.mjs"
    script.write_text(NODE_SCRIPT)
    return run_peer([node, str(script)], {"kinds": KINDS, "rows": rows})


def python_peer(python: str, module: str, rows: list[list[str]]) -> dict[str, object]:
    """Return the measurements of a Python peer."""
    return run_peer([python, "-c", PYTHON_SCRIPT], {"kinds": KINDS, "rows": rows, "module": module})


def multiproof_python() -> str | None:
    """Return the Python of multiproof's own environment, made at first use."""
    folder = CACHE / "bench" / "multiproof"
    python = folder / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", str(folder)], check=True)
        install = [str(python), "-m", "pip", "install", "-q", f"multiproof=={MULTIPROOF}"]
        if subprocess.run(install, check=False).returncode:
            shutil.rmtree(folder)
            return None
    return str(python)


def run_peer(command: list[str], data: dict[str, object]) -> dict[str, object]:
    """Return the JSON a peer prints."""
    done = subprocess.run(
        command, input=json.dumps(data), capture_output=True, text=True, check=True, timeout=300
    )
    value = json.loads(done.stdout)
    assert isinstance(value, dict)
    return value


def peers() -> None:
    """Ten thousand leaves, hashing and tree."""
    book = [(trader(number), keccak(trader(number))) for number in range(LEAVES)]
    rows = rows_of(book)
    leaves = state_leaves(book)
    roots = {"0x" + merkle_root(ordering).hex() for ordering in (leaves, sorted(leaves))}
    own_s = best_cpu(lambda: merkle_root(state_leaves(book)))
    figure("snapshot.tree.10k", own_s * 1_000, "ms")
    multiproof = multiproof_python()
    peer_results = {
        "npm": (npm_peer(rows), 40.0),
        "multiproof": (python_peer(multiproof, "multiproof", rows) if multiproof else None, 25.0),
        "murky": (python_peer(sys.executable, "murky_tree", rows), 8.0),
    }
    for name, (peer, goal) in peer_results.items():
        if peer is None:
            sys.stderr.write(f"{name} is not available here\n")
            at_least(f"snapshot.tree.10k.vs_{name}", 0.0, "x", goal)
            continue
        assert peer["root"] in roots, f"{name} finds another root"  # multiproof always sorts
        at_least(f"snapshot.tree.10k.vs_{name}", float(str(peer["seconds"])) / own_s, "x", goal)
    tree = Tree(state_leaves(book))
    proof = best_cpu(lambda: [tree.proof(i * 37) for i in range(200)]) / 200
    figure("snapshot.proof", proof * 1e6, "us")
    npm = peer_results["npm"][0]
    if npm is not None:
        figure("snapshot.proof.vs_npm", float(str(npm["proof"])) / proof, "x")
    leaf = tree.leaf(5)
    checked = best_cpu(lambda: verify_proof(tree.root, leaf, tree.proof(5)))
    figure("snapshot.verify", checked * 1e6, "us")


def balance_log(net: ClearingEnv, number: int, amount: int) -> IndexedLog:
    """Return the log that sets an account's balance of a token."""
    topics = (BALANCE, trader(number), net.token(A).rjust(32, b"\0"))
    return IndexedLog(address(A, "Vault"), topics, encode(["uint256"], [amount]))


def crowd(traders: int, resting: int = 0) -> ClearingEnv:
    """Return a network with positions on one chain and collateral on another, and single units."""
    net = ClearingEnv(rules=rules())
    positions = []
    for i in range(traders):
        size = 10**8 if i % 2 else -(10**8)
        values = encode(["int256"] * 3, [size, -20 * size, 0])
        positions.append(IndexedLog(address(B, "Perps"), (POSITION, trader(i), ETH), values))
    balances = [(i, 1_000 * USD if i < traders else 1) for i in range(traders + resting)]
    net.chains[A].table = net.chains[A].table.apply(
        [balance_log(net, *balance) for balance in balances]
    )
    net.chains[B].table = net.chains[B].table.apply(positions)
    open_requests(net, range(traders, traders + resting))
    net.view()  # registers the new accounts
    return net


def open_requests(net: ClearingEnv, numbers: range) -> None:
    """Open a withdrawal request and a credit request for each of these accounts."""
    withdrawal = encode(["uint256", "address", "uint64"], [1, bytes(20), 1])
    credit, token = encode(["uint256", "uint64"], [USD, 1]), net.token(A).rjust(32, b"\0")
    vault, venue = address(A, "Vault"), address(B, "Perps")
    net.chains[A].table = net.chains[A].table.apply(
        IndexedLog(vault, (WITHDRAW_REQUESTED_TOPIC, trader(i), token), withdrawal) for i in numbers
    )
    net.chains[B].table = net.chains[B].table.apply(
        IndexedLog(venue, (CREDIT_REQUESTED_TOPIC, trader(i)), credit) for i in numbers
    )


def dust(count: int = 20_000) -> None:
    """Compare the CPU time of a view with 60 traders, with and without dust accounts.

    Each dust account has an open withdrawal request and an open credit request.
    """
    nets = crowd(60), crowd(60, count)

    def price(net: ClearingEnv) -> None:
        net.prices[ETH] += 10**7

    def stablecoin(net: ClearingEnv) -> None:
        net.prices[USDC] += 100

    def deposit(number: int, amount: int, net: ClearingEnv) -> None:
        net.chains[A].table = net.chains[A].table.apply(
            [balance_log(net, number + net.number, amount)]
        )

    changes: dict[str, Callable[[ClearingEnv], None]] = {
        "quiet": lambda net: None,
        "price": price,
        "stablecoin": stablecoin,
        "new_account": partial(deposit, 100_000, 1_000 * USD),
        "new_dust": partial(deposit, 200_000, 1),
        "new_request": lambda net: open_requests(
            net, range(300_000 + net.number, 300_001 + net.number)
        ),
    }
    for name, change in changes.items():
        took = [float("inf")] * 2
        for _ in range(12):
            for at, net in enumerate(nets):
                change(net)
                took[at] = min(took[at], 1_000 * best_cpu(net.view, 1))
        figure(f"snapshot.dust.{name}.none", took[0], "ms")
        figure(f"snapshot.dust.{name}.{count}", took[1], "ms")
        if name in ("stablecoin", "new_account"):
            at_most(f"snapshot.dust.{name}.ratio", took[1] / took[0], "x", 2.0)
    sizes = [len(net.snapshot.state.encode()) for net in nets]
    at_most("snapshot.dust.added_state", sizes[1] - sizes[0], "bytes", 0)


if __name__ == "__main__":
    sys.stderr.write(f"keccak: {BACKEND}\n")
    peers()
    dust()
