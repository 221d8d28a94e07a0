"""An unlisted token that passes its simulation and then fails costs one attempt."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from keeper.chain.port import Simulation
from keeper.common.errors import LocalError
from keeper.network.deploy.vault_moves import MAX_UNLISTED_GAS, BalanceMove, move_balances
from keeper.transactions.signing.signer import Signer

HOSTILE, SOUND, LISTED = (bytes([number]) * 20 for number in (1, 2, 3))
MOVES = [
    BalanceMove(bytes(20), bytes([at]) * 32, token)
    for at, token in enumerate((HOSTILE, HOSTILE, SOUND, LISTED))
]


@dataclass
class StubSender:
    signer: Signer
    failure: str
    tried: list[bytes]

    @property
    def chain(self):
        return self

    async def simulate(self, call):
        return Simulation(True, b"", 100_000)

    def is_noted(self, call):
        return self.failure == "not mined"

    async def send(self, calls):
        self.tried.append(token := calls[0].data[-20:])
        if token == HOSTILE and self.failure == "gas":
            await self.signer.signed(SimpleNamespace(gas=MAX_UNLISTED_GAS + 1))
        elif token == HOSTILE:
            raise LocalError(self.failure)
        return [SimpleNamespace(transaction=token)]


@pytest.mark.parametrize("failure", ["gas", "reverted"])
async def test_a_failing_token_is_tried_once_and_the_others_move(failure):
    sender = StubSender(Signer(b"\1" * 32), failure, [])
    sent, skipped = await move_balances(sender, MOVES, {LISTED})
    assert sender.tried == [LISTED, HOSTILE, SOUND]
    assert (sent, list(skipped)) == ([f"0x{LISTED.hex()}", f"0x{SOUND.hex()}"], MOVES[:2])
    assert all(failure in reason for reason in skipped.values())


async def test_a_pending_transaction_is_not_reported_as_skipped():
    with pytest.raises(LocalError, match="not mined"):
        await move_balances(StubSender(Signer(b"\1" * 32), "not mined", []), MOVES, {LISTED})
