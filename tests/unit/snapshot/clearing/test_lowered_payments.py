"""A transfer of bitcoin that was decided for $400 settles only the value that it delivers."""

from dataclasses import replace

import pytest

from keeper.chain.bitcoin.payments import BitcoinPayment
from keeper.chain.bitcoin.transactions import BitcoinOutput
from keeper.common.storage.codec import Codec
from keeper.contracts.records.ledger import PendingTransfer, decode
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.clock import NEVER
from keeper.snapshot.settlement.bitcoin import NAME, Payments
from tests.support.models.clearing import USD
from tests.support.models.clearing_scene import ALICE, BITCOIN, WBTC, token

DECIDED, VALUE = 1_000_000, 400 * USD


@pytest.mark.parametrize(("paid", "settled"), [(DECIDED, VALUE), (250_001, 100_000_400)])
def test_the_rest_of_a_lowered_payment_stays_owed(scene, paid, settled):
    scene.add_bitcoin()
    fields = ALICE, scene.pool, token(BITCOIN, WBTC), DECIDED, 0, NEVER
    sent = scene.send("Transfer", *fields, chain=BITCOIN, holds=((ALICE, VALUE),))
    entries = (scene.key(ALICE), -VALUE), (scene.key(scene.pool), VALUE)
    pending = PendingTransfer(sent.leaf, BITCOIN, sent.contract, NEVER, entries)
    payment = BitcoinPayment(sent.leaf, ALICE, (), BitcoinOutput(paid, b""), b"", b"", b"", 1, 0, 0)
    scene.states[NAME] = Codec[Payments](Payments).encode({BITCOIN: (payment,)})
    scene.ledger = replace(scene.ledger, pending=(pending,))
    for _ in range(2):
        state, _ = TransferRule().derive(scene.context(), scene.ledger.encode())
        scene.ledger = decode(state)
        assert scene.ledger.in_flight() == {
            scene.key(ALICE): -settled,
            scene.key(scene.pool): settled,
        }
