"""`keeper doctor` fails for a member that cannot sign with the registered key."""

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.network.doctor.key_share import check_key_share, what_to_keep
from keeper.node.doctor.finding import Grade
from keeper.settings.keys import Keys, identity_of
from keeper.settings.network import ChainSpec
from p2p.frost.keyfile import TEST_KDF_COST, save_key_share
from tests.support.signing.ceremony import Ceremonies

OPERATOR = bytes(range(1, 33))
KEYS = Keys(OPERATOR, identity_of(OPERATOR))
RANDOM_IDENTITY = replace(KEYS, identity=bytes(32))
HUB = ChainSpec(1, contracts=(("Bonds", bytes(20)), ("Committee", bytes(20))), tokens=(), feeds=())


@pytest.mark.parametrize(
    ("on_hub", "password", "grade", "text"),
    [
        ({}, "right", Grade.OK, "has its share"),
        ({"current": 2}, "right", Grade.FAILURE, "no key share for epoch 2"),
        ({}, "another", Grade.FAILURE, "share-1.key cannot be used"),
        ({"group_key": 7}, "right", Grade.FAILURE, "not a share of the registered key"),
        ({"group_key": 0}, "right", Grade.OK, "is revoked; keep share-1.key"),
        ({"peer": RANDOM_IDENTITY.peer_id}, "right", Grade.FAILURE, "registered for peer"),
        ({"current": 2, "is_member": False, "peer": b""}, "right", None, ""),
    ],
)
async def test_the_share_is_compared_with_the_hub(tmp_path, on_hub, password, grade, text):
    share = Ceremonies(1, 1).run().shares()[0]
    save_key_share(tmp_path / "share-1.key", share, b"right", os.urandom, TEST_KDF_COST)
    answers = {"current": 1, "is_member": True, "peer": KEYS.peer_id}
    answers |= {"group_key": int.from_bytes(share.group.x_only)} | on_hub

    async def read(_address, _contract, function, *_):
        return (answers[function],)

    settings = SimpleNamespace(keys=tmp_path, password=lambda: password)
    findings = await check_key_share(settings, KEYS, HUB, read)
    assert [finding.grade for finding in findings] == ([grade] if grade else [])
    assert all(text in finding.message for finding in findings)


def test_only_a_derived_identity_is_restored_by_the_operator_key():
    assert "keep elsewhere the operator key, or a backup" in what_to_keep(KEYS).message
    assert "keep elsewhere a backup" in what_to_keep(RANDOM_IDENTITY).message
