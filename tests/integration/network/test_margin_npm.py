"""Proofs of our trees verify with npm @openzeppelin/merkle-tree, and tampered ones do not."""

import json
import shutil
import subprocess

import pytest

from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import keccak, type_hash
from keeper.margin.tree import STATE_TYPE, ZERO, Tree, state_leaf
from tests.support.cached_packages import npm_folder

KINDS = ["bytes32", "uint256", "bytes32", "uint64", "bytes32", "uint32"]
SCRIPT = """
import { StandardMerkleTree, SimpleMerkleTree } from "@openzeppelin/merkle-tree";
import { readFileSync } from "node:fs";
const { kinds, rows, root, proofs, padded, decisions } = JSON.parse(readFileSync(0, "utf8"));
const verify = (at, row, proof) => StandardMerkleTree.verify(at, kinds, row, proof);
const simple = (leaves) => SimpleMerkleTree.of(leaves, { sortLeaves: false });
const tree = simple(decisions);
process.stdout.write(JSON.stringify({
  verified: rows.map((row, i) => verify(root, row, proofs[i])),
  tampered: rows.map((row, i) => verify(root, [row[0], "77", ...row.slice(2)], proofs[i])),
  swapped: rows.map((row, i) => verify(root, row, proofs[(i + 1) % rows.length])),
  padded: simple(padded).root,
  leaf: StandardMerkleTree.of(rows, kinds, { sortLeaves: false }).leafHash(rows[0]),
  decisionRoot: tree.root,
  decisionProofs: decisions.map((_, i) => tree.getProof(i)),
}));
"""

pytestmark = pytest.mark.npm


def test_proofs_interoperate_both_ways() -> None:
    folder = npm_folder("openzeppelin-merkle-tree", "@openzeppelin/merkle-tree@1.0.8")
    count = 21
    fields = [(i, keccak(bytes([i])), 2**40 + i, keccak(b"l%d" % i), i % 3) for i in range(count)]
    tree = Tree(state_leaf(*row) for row in fields)
    hexed = ["0x" + tree.leaf(i).hex() for i in range(count)]
    rows = [
        ["0x" + type_hash(STATE_TYPE).hex(), str(i), "0x" + a.hex(), str(s), "0x" + h.hex(), str(f)]
        for i, a, s, h, f in fields
    ]
    data = {
        "kinds": KINDS,
        "rows": rows,
        "root": "0x" + tree.root.hex(),
        "proofs": [["0x" + node.hex() for node in tree.proof(i)] for i in range(count)],
        "padded": hexed + ["0x" + ZERO.hex()] * (32 - count),
        "decisions": hexed,
    }
    script = folder / "interop.mjs"
    script.write_text(SCRIPT)
    node = shutil.which("node")
    assert node is not None
    out = subprocess.run(
        [node, str(script)],
        input=json.dumps(data),
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    results = json.loads(out.stdout)
    assert results["verified"] == [True] * count
    assert results["tampered"] == results["swapped"] == [False] * count
    assert results["padded"] == "0x" + tree.root.hex()
    assert results["leaf"] == hexed[0]
    decisions = [tree.leaf(i) for i in range(count)]
    assert results["decisionRoot"] == "0x" + merkle_root(decisions).hex()
    for i, proof in enumerate(results["decisionProofs"]):
        assert proof == ["0x" + node.hex() for node in merkle_proof(decisions, i)]
