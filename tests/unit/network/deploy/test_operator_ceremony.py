"""A new committee file has its epoch's label, and a stored key keeps its own."""

from unittest.mock import Mock

import pytest

from keeper.contracts.records.committee import CONFIG_LABEL, FIRST_EPOCH
from keeper.network.deploy.operator_ceremony import ceremony_plan
from keeper.network.epoch.committee_files import CeremonyPlan
from keeper.network.epoch.key_files import KeyFiles
from tests.support.models.clearing import NETWORK

FOUNDED_EARLIER = NETWORK.with_rule_set(3)
CARDS = (Mock(network=NETWORK.id, address=b"\1" * 20, peer_id=b"peer"),)


def config_with(label, epoch):
    return CeremonyPlan(NETWORK.id, epoch, NETWORK.with_rule_set(label).digest(), CARDS).config


@pytest.mark.parametrize(("epoch", "label"), [(FIRST_EPOCH, 3), (FIRST_EPOCH + 1, CONFIG_LABEL)])
def test_only_the_first_committee_has_the_label_of_the_network(tmp_path, epoch, label):
    plan = ceremony_plan(FOUNDED_EARLIER, epoch, CARDS, KeyFiles(tmp_path, epoch))
    assert plan.config == config_with(label, epoch)


def test_a_stored_key_keeps_its_label():
    files = Mock(KeyFiles)
    files.read_record.return_value.terms.config = config_with(5, 2)
    assert ceremony_plan(FOUNDED_EARLIER, 2, CARDS, files).config == config_with(5, 2)
