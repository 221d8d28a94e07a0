"""Read the hub's events that concern a Bitcoin-family vault, and order them against its blocks.

    hub Vault       WithdrawRequested(account, token, amount, key hash)   ─▶ WithdrawalRequest
                    WithdrawRequested(account, EXIT_KEY_TOKEN, key, …)    ─▶ NewOwner
    hub Committee   EpochInstalled(epoch, key, …)                         ─▶ NewKey

The hub's vault logs a request for any token and never pays one that it does not hold, so owners
need no additional contract.

An event applies in the first Bitcoin block whose timestamp is not before that of its hub block.
Both blocks are final, so every keeper derives the same order, whenever it reads them.

With its exit key, an owner can recover a deposit without the committee (`exit.py`).
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from keeper.chain.bitcoin.ledger import HubEvent, NewKey, NewOwner, WithdrawalRequest
from keeper.chain.port import Chain, Header, Log
from keeper.common.hashing import keccak
from keeper.contracts.records.committee import EPOCH_INSTALLED
from keeper.contracts.records.events import address, address_at, unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.settings.network import ChainSpec

EXIT_KEY_TOKEN: Final = keccak(b"flowkeeper/exit-key")[12:]
"""The pseudo-token with which an owner registers its exit key. The amount is the x coordinate."""
MAX_AMOUNT: Final = 2**64 - 1
"""The vault accepts a request of any amount. This one can be stored, and exceeds every balance."""


@dataclass(slots=True)
class HubEvents:
    """Reads the hub's final blocks, each once.

    Args:
        hub: the chain.
        spec: its contracts.
        token: the address that represents the Bitcoin-family chain's native token.
        first: the next hub block to read.
    """

    hub: Chain
    spec: ChainSpec
    token: bytes
    first: int
    _pending: deque[tuple[int, int, HubEvent]] = field(default_factory=deque)
    """(time, block, event) of the events that are not due yet."""

    @property
    def resume(self) -> int:
        """The block to read from after a restart. Some events may then be returned again."""
        return self._pending[0][1] if self._pending else self.first

    async def until(self, time: int, final: Header) -> list[HubEvent]:
        """Return the events since the previous call, up to a timestamp.

        `final` is a final block of the hub with a later timestamp.

        Raises:
            RemoteFault: the hub cannot be read.
        """
        contracts = [at for name, at in self.spec.contracts if name in ("Vault", "Committee")]
        topics = (WITHDRAW_REQUESTED_TOPIC, EPOCH_INSTALLED)
        while self.first <= final.ref.number and not self._is_past(time):
            # `span` returns the logs that fit into one response, and the last block they cover.
            until, logs = await self.hub.span(contracts, self.first, final.ref, topics)
            events = [(log.block.number, event) for log in logs if (event := self._decode(log))]
            numbers = sorted({number for number, _ in events})
            headers = await self.hub.by_number(numbers) if numbers else []
            times = {header.ref.number: header.timestamp for header in headers}
            self._pending.extend([(times[number], number, event) for number, event in events])
            self.first = until + 1
        due = []
        while self._pending and self._pending[0][0] <= time:
            due.append(self._pending.popleft()[2])
        return due

    def _is_past(self, time: int) -> bool:
        return bool(self._pending) and self._pending[-1][0] > time

    def _decode(self, log: Log) -> HubEvent | None:
        if log.topics[0] == EPOCH_INSTALLED and log.address == self.spec.contract("Committee"):
            return NewKey(int.from_bytes(log.topics[1], "big"), log.data[:32])
        if log.topics[0] != WITHDRAW_REQUESTED_TOPIC or log.address != self.spec.contract("Vault"):
            return None
        account, token, amount = log.topics[1], address(log.topics[2]), unsigned(log.data, 0)
        if token == EXIT_KEY_TOKEN:
            return NewOwner(account, amount.to_bytes(32, "big"))
        if token == self.token:
            # The last two arguments are the receiver's key hash and the request's nonce.
            to, nonce = address_at(log.data, 1), unsigned(log.data, 2)
            return WithdrawalRequest(account, min(amount, MAX_AMOUNT), to, nonce)
        return None
