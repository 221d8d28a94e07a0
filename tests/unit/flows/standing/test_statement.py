"""A statement of account proves its claim, hides its signer and is tamper-evident."""

import json
import random
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Any

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from py_ecc.secp256k1 import secp256k1 as curve

from keeper.common.crypto.merkle import merkle_root, multiproof, multiproof_root
from keeper.common.hashing import keccak
from keeper.flows.standing.file import (
    AccountStatement,
    fault,
    file_text,
    identify_signer,
    prove,
    read_file,
)
from keeper.flows.standing.margin_table import AccountOwner, candidates, json_parts, parse_table
from keeper.flows.standing.statement import SolvencyStatement, typed_data
from tests.support.models.sealed_accounts import GROUP_KEY, VIEW, sheet, trader
from tests.unit.flows.standing.sample_claim import CLAIM, SECRET

SHEET = sheet(60)


@cache
def signature(number: int, claim: SolvencyStatement = CLAIM) -> bytes:
    """Sign as a wallet does: from the typed data alone, with another library."""
    message = encode_typed_data(full_message=typed_data(claim, SECRET))
    return bytes(Account.sign_message(message, trader(number).secret).signature)


def statement_of(number: int, seed: int = 1) -> AccountStatement:
    return prove(SHEET, CLAIM, signature(number), random.Random(seed).randrange)


FILE = statement_of(3)


def test_a_file_round_trips_and_proves_its_claim() -> None:
    text = file_text(FILE)
    assert read_file(text) == FILE
    assert fault(read_file(text), GROUP_KEY) is None
    assert len(FILE.candidates) == 20
    assert trader(3).public_key.format() in FILE.keys
    assert SECRET.hex() not in text


def test_v_of_0_and_1_is_read_as_27_and_28() -> None:
    raw = signature(3)
    other = raw[:64] + bytes([raw[64] - 27])
    assert prove(SHEET, CLAIM, other, random.Random(1).randrange) == FILE


def test_another_implementation_agrees() -> None:
    """Verify the ring equations independently with py_ecc."""
    body = json.loads(file_text(FILE))
    order, half = curve.N, (curve.P + 1) // 4

    def point(raw: bytes) -> tuple[int, int]:
        x = int.from_bytes(raw[1:], "big")
        y = pow(x**3 + 7, half, curve.P)
        return x, y if y % 2 == raw[0] % 2 else curve.P - y

    def compressed(coordinates: tuple[int, int]) -> bytes:
        return bytes([2 + coordinates[1] % 2]) + coordinates[0].to_bytes(32, "big")

    keys = [trader_key.owner.key for trader_key in FILE.candidates]
    digest = CLAIM.digest()
    r = point(bytes.fromhex(body["point"]))
    inverse = pow(r[0], -1, order)
    base = curve.multiply(r, inverse)
    shift = curve.multiply(curve.G, int.from_bytes(digest, "big") * inverse % order)
    seed = keccak(b"flowkeeper/standing" + digest + bytes.fromhex(body["point"]) + b"".join(keys))
    running = start = int(body["start"], 16)
    for at, (key, answer) in enumerate(zip(keys, FILE.ring.answers, strict=True)):
        target = curve.add(point(key), shift)
        after = curve.add(curve.multiply(base, answer), curve.multiply(target, running))
        place = ((at + 1) % len(keys)).to_bytes(4, "big")
        running = int.from_bytes(keccak(seed + place + compressed(after)), "big") % order
    assert running == start


def _candidate(change: Callable[[Any], Any], at: int = 5) -> AccountStatement:
    altered = list(FILE.candidates)
    altered[at] = change(altered[at])
    return replace(FILE, candidates=tuple(altered))


def _row(**changes: int) -> AccountStatement:
    return _candidate(lambda candidate: replace(candidate, row=replace(candidate.row, **changes)))


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        (replace(FILE, statement=replace(CLAIM, equity_usd=200_000)), "none of the candidates"),
        (replace(FILE, statement=replace(CLAIM, equity_usd=500_000)), "as claimed"),
        (replace(FILE, statement=replace(CLAIM, reader="Another")), "none of the candidates"),
        (replace(FILE, statement=replace(CLAIM, view=VIEW + 1)), "another network or view"),
        (replace(FILE, statement=replace(CLAIM, secret_hash=SECRET)), "none of the candidates"),
        (_row(equity=10**12), "not what the committee sealed"),
        (_row(health_ppm=10**9), "not what the committee sealed"),
        (_candidate(lambda each: replace(each, place=0 if each.place else 1)), "twice"),
        (
            _candidate(lambda each: replace(each, owner=AccountOwner(FILE.keys[0], 0))),
            "does not own its account",
        ),
        (_candidate(lambda each: FILE.candidates[4]), "twice"),
        (replace(FILE, candidates=FILE.candidates[:-1]), "the multiproof lacks a node"),
        (replace(FILE, candidates=FILE.candidates[:15]), "fewer than 16 owners"),
        (replace(FILE, nodes=FILE.nodes[:-1]), "malformed"),
        (replace(FILE, nodes=(*FILE.nodes, bytes(32))), "malformed"),
        (replace(FILE, ring=replace(FILE.ring, start=FILE.ring.start ^ 1)), "none of the"),
        (replace(FILE, ring=replace(FILE.ring, point=FILE.keys[0])), "none of the"),
        (replace(FILE, ring=replace(FILE.ring, answers=FILE.ring.answers[::-1])), "none of the"),
        (replace(FILE, sealed=replace(FILE.sealed, s=FILE.sealed.s ^ 1)), "group's signature"),
        (
            replace(FILE, sealed=replace(FILE.sealed, tree="state")),
            "not the header of the margin table",
        ),
    ],
)
def test_every_change_is_refused(changed: AccountStatement, message: str) -> None:
    problem = fault(changed, GROUP_KEY)
    assert problem is not None
    assert message in problem


def test_a_file_sealed_by_another_committee_is_rejected() -> None:
    assert "another key" in str(fault(FILE, GROUP_KEY ^ 1))


@pytest.mark.parametrize("cut", ["", "{}", "[]", '{"format":"flowkeeper-standing","version":2}'])
def test_a_malformed_file_is_rejected(cut: str) -> None:
    with pytest.raises(ValueError, match="not a statement of account"):
        read_file(cut)
    body = json.loads(file_text(FILE))
    for name in body:
        with pytest.raises(ValueError, match="not a statement of account"):
            read_file(json.dumps({**body, name: None}))


def test_only_a_signer_that_meets_the_claim_can_prove_it() -> None:
    with pytest.raises(ValueError, match="no account in this view that meets the claim"):
        prove(SHEET, CLAIM, signature(40), random.Random(1).randrange)
    with pytest.raises(ValueError, match="no account"):
        prove(SHEET, CLAIM, signature(3, replace(CLAIM, reader="X")), random.Random(1).randrange)
    with pytest.raises(ValueError, match="only 12 owners"):
        prove(sheet(60, rich=12), CLAIM, signature(3), random.Random(1).randrange)


def test_claims_must_be_round_numbers() -> None:
    for wrong in ({"equity_usd": 251_000}, {"health_percent": 133}, {"reader": ""}, {"view": -1}):
        with pytest.raises(ValueError, match=r"claim|name|names"):
            replace(CLAIM, **wrong)
    assert replace(CLAIM, equity_usd=2_500_000).equity_usd == 2_500_000


def test_only_the_signature_reveals_the_signer() -> None:
    signer = identify_signer(FILE, signature(3))
    assert signer is not None
    assert signer.owner.key == trader(3).public_key.format()
    assert identify_signer(FILE, signature(4)) is None


@pytest.mark.slow
def test_files_of_two_signers_are_indistinguishable() -> None:
    """The top bit of each response is uniform, at the signer's index as at any other."""
    places = {number: statement_of(number).keys.index(trader(number).public_key.format())
              for number in (3, 4)}  # fmt: skip
    for number in (3, 4):
        files = [statement_of(number, seed) for seed in range(100)]
        assert {tuple(file.keys) for file in files} == {tuple(FILE.keys)}
        for place in places.values():
            high = sum(file.ring.answers[place] >> 255 for file in files)
            assert 30 < high < 70, "four standard deviations around 50"


@pytest.mark.slow
def test_the_candidate_list_does_not_identify_the_signer() -> None:
    large = sheet(600, rich=400)
    files = [
        prove(large, CLAIM, signature(number), random.Random(1).randrange) for number in range(4)
    ]
    for file in files:
        again = next(
            number for number in range(400) if trader(number).public_key.format() == file.keys[7]
        )
        other = prove(large, CLAIM, signature(again), random.Random(2).randrange)
        assert other.keys == file.keys, "every candidate would get this list"
        assert 128 <= len(file.keys) < 400


def test_a_margin_table_round_trips_and_a_false_margin_is_rejected() -> None:
    text = "".join(json_parts(SHEET.sealed, SHEET.rows, SHEET.owners))
    assert parse_table(text) == SHEET
    body = json.loads(text)
    body["rows"][7][1] += 1
    with pytest.raises(ValueError, match="not those that the committee sealed"):
        parse_table(json.dumps(body))


def test_keys_that_do_not_own_their_accounts_are_rejected() -> None:
    row = next(row for row in SHEET.rows if row.equity > 250_000 * 10**6
               and SHEET.owners[row.account].key != trader(3).public_key.format())  # fmt: skip
    wrong = {**SHEET.owners, row.account: AccountOwner(trader(55).public_key.format(), 0)}
    with pytest.raises(ValueError, match="do not own their accounts"):
        prove(replace(SHEET, owners=wrong), CLAIM, signature(3), random.Random(1).randrange)


@pytest.mark.parametrize("count", [1, 2, 3, 7, 16, 33])
def test_a_joint_proof_leads_to_the_root(count: int) -> None:
    leaves = [keccak(b"%d" % i) for i in range(count)]
    draw = random.Random(count)
    for _ in range(20):
        chosen = draw.sample(range(count), draw.randrange(1, count + 1))
        proof = multiproof(leaves, chosen)
        known_leaves = {index: leaves[index] for index in chosen}
        assert multiproof_root(count, known_leaves, proof) == merkle_root(leaves)
        known_leaves[chosen[0]] = keccak(b"another")
        assert multiproof_root(count, known_leaves, proof) != merkle_root(leaves)
    with pytest.raises(ValueError, match="outside"):
        multiproof_root(count, {count: leaves[0]}, ())


def test_the_holder_and_the_challenge_are_signed() -> None:
    named = replace(CLAIM, holder="A Fund", challenge="7f3a")
    file = prove(SHEET, named, signature(3, named), random.Random(1).randrange)
    assert read_file(file_text(file)) == file
    assert fault(file, GROUP_KEY) is None
    for other in (CLAIM, replace(named, holder="Another Fund"), replace(named, challenge="7f3b")):
        assert "none of the candidates" in str(fault(replace(file, statement=other), GROUP_KEY))
    with pytest.raises(ValueError, match="name the challenge"):
        replace(CLAIM, holder="A Fund")


@pytest.mark.slow
def test_owners_of_several_accounts_get_the_same_list_as_every_other_candidate() -> None:
    single = sheet(600, rich=600)
    keys = [trader(number).public_key.format() for number in range(300)]
    owners = {row.account: AccountOwner(keys[at % 300], 0) for at, row in enumerate(single.rows)}
    doubled = replace(single, owners=owners)
    places = candidates(doubled, CLAIM, keys[0])
    listed = [owners[doubled.rows[at].account].key for at in places]
    assert 128 <= len(set(listed)) == len(listed) < 300
    assert all(candidates(doubled, CLAIM, key) == places for key in listed)
