"""A proof file links a fact to its seal, and tampering with any link is reported."""

import json
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from coincurve import PrivateKey
from typer.testing import CliRunner

from keeper.cli.audit.snapshot import app as snapshot_cli
from keeper.cli.common.hub_key import NoActiveKeyError
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import keccak
from keeper.contracts.leaves import seal_message
from keeper.margin.audit.proof import SealedFact, Struct, dumps, fault, loads
from keeper.margin.tree import STATE_TYPE, Tree, state_leaf

NETWORK = keccak(b"net")
HEADER = "SnapshotHeader(uint16 version,uint64 view,bytes32 prices,bytes32 state,bytes32 watch)"
HEADER_LEAF = "Header(bytes32 network,uint32 epoch,uint64 view,bytes32 headerHash)"
RANKS = "Award(bytes32 network,uint32 epoch,uint64 chain,int256 price)"


def signed(fact: SealedFact) -> bool:
    """Check a stand-in for the group's signature over network, epoch, view and root."""
    message = (
        fact.network + fact.epoch.to_bytes(4, "big") + fact.view.to_bytes(8, "big") + fact.root
    )
    return fact.s == int.from_bytes(keccak(message), "big")


def sealed(fact: SealedFact) -> SealedFact:
    message = (
        fact.network + fact.epoch.to_bytes(4, "big") + fact.view.to_bytes(8, "big") + fact.root
    )
    return replace(fact, s=int.from_bytes(keccak(message), "big"))


def state_fact() -> SealedFact:
    rows = [(i, keccak(bytes([i])), i + 1, keccak(b"legs"), 0) for i in range(5)]
    tree = Tree(state_leaf(*row) for row in rows)
    header = Struct(HEADER, (1, 9, keccak(b"p"), tree.root, keccak(b"w")))
    leaf = Struct(HEADER_LEAF, (NETWORK, 3, 9, header.hash()))
    decisions = [keccak(b"other"), leaf.leaf()]
    fact = SealedFact(
        tree="state",
        fact=Struct(STATE_TYPE, rows[2]),
        proof=tuple(tree.proof(2)),
        header=header,
        header_leaf=leaf,
        header_proof=tuple(merkle_proof(decisions, 1)),
        network=NETWORK,
        epoch=3,
        view=9,
        root=merkle_root(decisions),
        rx=7,
        s=0,
        group_key=5,
    )
    return sealed(fact)


def decision_fact() -> SealedFact:
    award = Struct(RANKS, (NETWORK, 3, 10, -5))
    rows = [award.leaf(), keccak(b"x"), keccak(b"y")]
    return sealed(
        replace(
            state_fact(),
            tree="decision",
            fact=award,
            proof=tuple(merkle_proof(rows, 0)),
            header=None,
            header_leaf=None,
            header_proof=(),
            root=merkle_root(rows),
        )
    )


@pytest.mark.parametrize("fact", [state_fact(), decision_fact()])
def test_a_fact_round_trips_and_verifies(fact: SealedFact) -> None:
    assert loads(dumps(fact)) == fact
    assert fault(fact, signed) is None


def test_every_broken_link_is_named() -> None:
    fact = state_fact()
    header, leaf = fact.header, fact.header_leaf
    assert header is not None
    assert leaf is not None
    state = fact.fact.values
    other = Struct(HEADER, (*header.values[:3], keccak(b"z"), header.values[4]))
    wrong = {
        "state root": replace(fact, fact=Struct(STATE_TYPE, (*state[:2], 99, *state[3:]))),
        "not the one": replace(fact, header=other),
        "is missing": replace(fact, header=None),
        "not under the sealed root": replace(fact, header_proof=(keccak(b"no"),)),
        "another view": replace(fact, view=8),
        "another network": replace(fact, epoch=4),
        "signature": replace(fact, s=1),
        "no tree": replace(fact, tree="price list"),
        "malformed": replace(fact, fact=Struct("State", state)),
        "has 5 fields": replace(fact, fact=Struct(STATE_TYPE, state[1:])),
        "watch root": replace(fact, tree="watch"),
    }
    for expected, broken in wrong.items():
        error = fault(broken, signed)
        assert error is not None
        assert expected in error
    decision = decision_fact()
    swapped = replace(decision, fact=Struct(RANKS, (NETWORK, 3, 10, 5)))
    assert "not under the sealed root" in str(fault(swapped, signed))
    overflow = replace(decision, fact=Struct(RANKS, (NETWORK, 3, 2**64, 5)))
    assert "malformed" in str(fault(overflow, signed))


def test_malformed_proof_files_are_rejected() -> None:
    good = dumps(state_fact())
    for text in (
        "",
        "[]",
        "{}",
        good.replace("flowkeeper-proof", "other"),
        good.replace('"epoch": 3', '"epoch": "3"'),
        good.replace('"proof": [', '"proof": 5, "x": ['),
        good.replace('"0x', '"0y', 1),
    ):
        with pytest.raises(ValueError, match="not a proof file"):
            loads(text)


STRANGE = ["foo", "uint256[", "(", "uint256[99999999999]", "bytes33", "tuple", "uint7", "()", ""]


@pytest.mark.parametrize("kind", STRANGE)
@pytest.mark.parametrize("part", ["fact", "header", "header_leaf"])
def test_invalid_struct_types_are_reported_without_crashing(kind: str, part: str) -> None:
    good = state_fact()
    struct: Struct = getattr(good, part)
    strange = replace(struct, type=struct.type.replace("uint64", kind, 1))
    wrong = replace(good, **{part: strange})
    assert fault(loads(dumps(wrong)), signed) is not None


# --- keeper audit snapshot verify -----------------------------------------------------------------

SECRET = PrivateKey(keccak(b"group"))
GROUP = SECRET.public_key_xonly.format()


def certified(fact: SealedFact) -> SealedFact:
    """Return a fact under a real BIP340 signature."""
    message = seal_message(fact.network, fact.epoch, fact.view, fact.root)
    raw = SECRET.sign_schnorr(message)
    numbers = {"rx": raw[:32], "s": raw[32:], "group_key": GROUP}
    return replace(fact, **{name: int.from_bytes(v, "big") for name, v in numbers.items()})


def verified(path: Path, fact: SealedFact, key: bytes = GROUP) -> tuple[int, dict[str, object]]:
    path.write_text(dumps(fact))
    done = CliRunner().invoke(
        snapshot_cli.app, ["verify", str(path), "--group-key", "0x" + key.hex(), "--json"]
    )
    assert done.exception is None or isinstance(done.exception, SystemExit)
    return done.exit_code, json.loads(done.stdout)


def test_the_verify_command_checks_a_fact_against_the_trusted_key(tmp_path: Path) -> None:
    good, path = certified(state_fact()), tmp_path / "proof"
    code, output = verified(path, good)
    assert (code, output["valid"], output["view"]) == (0, True, 9)
    assert isinstance(output["fact"], dict)
    assert output["fact"]["seq"] == 3
    wrongs = [
        (replace(good, s=good.s ^ 1), "signature"),
        (replace(good, rx=2**300), "signature"),
        (replace(good, group_key=0), "signature"),
        (replace(good, proof=good.proof[:-1]), "not under"),
        (replace(good, fact=replace(good.fact, type="State(")), "not a struct type"),
    ]
    for wrong, expected in wrongs:
        code, output = verified(path, wrong)
        assert (code, output["valid"]) == (1, False)
        assert expected in str(output["fault"])
    code, output = verified(path, good, keccak(b"another committee"))
    assert (code, output["fault"]) == (1, "it is sealed by another key than the one you trust")


def test_the_verify_command_checks_every_proof_of_an_http_response(tmp_path, monkeypatch) -> None:
    good, path = certified(state_fact()), tmp_path / "proof"
    keys = {(tmp_path, None, good.network, good.epoch): good.group_key}
    monkeypatch.setattr(snapshot_cli, "key_on_hub", lambda *query: keys[query])

    def verify(*facts):
        path.write_text(json.dumps([dumps(fact) for fact in facts]))
        return CliRunner().invoke(snapshot_cli.app, ["verify", str(path), f"--network={tmp_path}"])

    assert verify(good, good).exit_code == 0
    assert "signature" in verify(good, replace(good, s=good.s ^ 1)).stderr
    assert "the list is empty" in str(verify().exception)
    keys = dict.fromkeys(keys, good.group_key + 1)
    assert (verify(good).exit_code, "another key" in verify(good).stderr) == (1, True)
    assert (
        f"epoch {good.epoch} has the key 0x{GROUP.hex()}, and you trust 0x{good.group_key + 1:064x}"
    ) in " ".join(verify(good).stderr.split())
    assert "that `keeper audit snapshot prove` wrote" in str(verify().exception)
    monkeypatch.setattr(snapshot_cli, "key_on_hub", Mock(side_effect=NoActiveKeyError("revoked")))
    assert (verify(good).exit_code, "revoked" in verify(good).stderr) == (1, True)


@pytest.mark.parametrize("text", ["(uint8 a)", "Fact(uint8 a", "Fact(uint8)"])
def test_a_struct_type_needs_a_name_a_closing_bracket_and_field_names(text):
    with pytest.raises(ValueError, match="is not a struct type"):
        Struct(text, (1,)).fields()


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"view": 10}, "another view"),
        ({"epoch": 2}, "another network or epoch"),
        ({"header_leaf": None}, "is missing"),
        ({"tree": "accounts"}, "no tree"),
        ({"header_leaf": Struct("Header(uint64 view)", (9,))}, "Header has no field headerHash"),
        ({"fact": Struct("State(uint64 seq)", (1, 2))}, "has 1 fields, not 2"),
        ({"fact": Struct("State(uint64 a b)", (1,))}, "not a struct type"),
    ],
)
def test_a_proof_with_one_wrong_part_names_it(change, reason):
    assert reason in fault(replace(state_fact(), **change), signed)


@pytest.mark.parametrize("name", ["Award", "Transfer"])
def test_no_other_decision_can_stand_for_the_header(name):
    fact = state_fact()
    leaf = replace(fact.header_leaf, type=HEADER_LEAF.replace("Header", name))
    assert "not the one" in fault(replace(fact, header_leaf=leaf), signed)


def test_a_file_holds_arrays_and_paths_of_up_to_64_nodes():
    ranks = Struct("Ranks(bytes32[] keepers)", ((NETWORK, NETWORK),))
    fact = replace(state_fact(), fact=ranks, proof=(NETWORK,) * 64)
    assert loads(dumps(fact)) == fact
    with pytest.raises(ValueError, match="at most 64 nodes"):
        loads(dumps(replace(fact, proof=(NETWORK,) * 65)))


@pytest.mark.parametrize(
    "change", [{"version": 0}, {"version": 2}, {"format": "a"}, {"fact": []}, {"root": 5}]
)
def test_a_file_with_one_wrong_field_is_refused(change):
    with pytest.raises(ValueError, match="not a proof file"):
        loads(json.dumps(json.loads(dumps(state_fact())) | change))
