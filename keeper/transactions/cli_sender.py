"""An owner's transactions: sent once by a person at a terminal, however often the verb is repeated.

    calls ─▶ left by an earlier try? ──────── yes ─▶ the same bytes again ──┐
                    └ no ─▶ estimate ─▶ nonces ─▶ signed ─▶ noted on disk ──┴▶ endpoints ─▶ mined

A keeper's own transactions go through the executor, which lives as long as the node. A verb ends
before a slow chain has answered; what it leaves is its note, a file beside the home's keys. A note
goes when its transaction is seen mined, or refused by all: what nobody answered for may be on its
way. Who stopped a verb may not know what became of it, and repeats it; or wishes the same again,
weeks later. So a note counts while its transaction may still be mined, and for an hour after.
"""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call, Header, Receipt, Simulation
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.files import read_text
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ppm_ceil
from keeper.transactions import fees
from keeper.transactions.batch_sender import BatchCall
from keeper.transactions.fees import Schedule
from keeper.transactions.signer import Envelope, Sender, call_of, nonce_of

WAIT_S = 90.0
"""Seven blocks of the slowest chain."""
POLL_S = 1.0
TOLD_S = 3600
"""For so long after it was mined, a transaction is told to who repeats its command."""
_EAGER = Schedule()


class Notes:
    """What was signed and not seen mined, by what it does: one small file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def _read(self) -> dict[str, str]:
        try:
            found = json.loads(read_text(self._path))
        except (OSError, ValueError):
            return {}
        return found if isinstance(found, dict) else {}

    def _write(self, rows: dict[str, str]) -> None:
        fresh = self._path.with_suffix(".new")
        fresh.write_text(json.dumps(rows, indent=2) + "\n")
        fresh.replace(self._path)

    def find(self, what: str) -> bytes | None:
        """Return the signed bytes of a call that is under way."""
        raw = self._read().get(what)
        return None if raw is None else bytes.fromhex(raw)

    def calls(self) -> list[tuple[bytes, bytes]]:
        """Return target and data of every call that is under way."""
        return [call_of(bytes.fromhex(raw)) for raw in self._read().values()]

    def put(self, what: str, raw: bytes) -> None:
        """Note a call before it is sent."""
        self._write(self._read() | {what: raw.hex()})

    def drop(self, what: str) -> None:
        """Forget a call that has ended."""
        rows = self._read()
        if rows.pop(what, None) is not None:
            self._write(rows)


@dataclass(slots=True)
class CliSender:
    """One key on one chain.

    Args:
        chain: where to send; its endpoints run.
        signer: the key.
        notes: what earlier tries left.
        say: told what a person should see at once.
    """

    chain: EvmChain
    signer: Sender
    notes: Notes
    say: Callable[[str], None]

    async def resumes(self, sends: Sequence[BatchCall]) -> bool:
        """Return whether these calls are those of an earlier try; forget what counts no more.

        Raises:
            RemoteFault: the chain cannot be asked.
        """
        names = [self._name(send) for send in sends]
        raws = [raw for name in names if (raw := self.notes.find(name)) is not None]
        if not raws:
            return False
        found = await self.chain.receipts([keccak(raw) for raw in raws])
        mined = [receipt for receipt in found if receipt is not None]
        if len(mined) < len(found):
            return True
        head = await self.chain.head()
        if self.notes.find(names[-1]) is None:  # an approval, which another command may have used
            counts = (await self._try(sends[-1], head)).ok
        else:
            block = await self.chain.block(mined[-1].block.hash)
            counts = block is None or head.timestamp < block.timestamp + TOLD_S
        if not counts:
            for name in names:
                self.notes.drop(name)
        return counts

    async def send(self, sends: Sequence[BatchCall]) -> list[str]:
        """Send calls in order, wait until they are mined, and return their hashes.

        Raises:
            LocalError: one would revert, or reverted, or is not mined yet.
            RemoteFault: the chain cannot be asked.
        """
        await self.resumes(sends)
        names = [self._name(send) for send in sends]
        hashes = []
        for name, raw in zip(names, await self._signed(sends, names), strict=True):
            known = self.notes.find(name) is not None
            self.notes.put(name, raw)
            found = keccak(raw)
            mined = known and await self.chain.receipt(found) is not None
            if not mined:
                try:
                    await self.chain.submit(raw)
                except RemoteFault as fault:
                    if fault.reason is Reason.TX_REFUSED:
                        self.notes.drop(name)
                        if known:
                            self.say("the earlier transaction is refused; repeat for another one")
                    raise
            said = "under way since before" if known else "sent"
            if mined:
                said = "mined since before, and not sent again"
            self.say(f"{said}: 0x{found.hex()}")
            hashes.append(found)
        receipts = await self._mined(hashes)
        for name in names:
            self.notes.drop(name)
        for receipt in receipts:
            if not receipt.succeeded:
                raise LocalError(f"transaction 0x{receipt.transaction.hex()} reverted")
        return ["0x" + hash_.hex() for hash_ in hashes]

    def _name(self, send: BatchCall) -> str:
        """Return what a call does, as the notes know it."""
        what = f"{self.chain.id}|{send.value}|".encode() + self.signer.address
        return keccak(what + (send.to or b"") + send.data).hex()

    async def _signed(self, sends: Sequence[BatchCall], names: Sequence[str]) -> list[bytes]:
        """Return each call signed: as it was noted, or with the next nonce after those."""
        under_way = {name: raw for name in names if (raw := self.notes.find(name)) is not None}
        if all(name in under_way for name in names):
            return [under_way[name] for name in names]
        head = await self.chain.head()
        market = fees.cautious(await self.chain.fees(), head.base_fee)
        offer = fees.first(_EAGER, market)
        nonce = await self.chain.pending_nonce(self.signer.address)
        nonce = max([nonce, *(nonce_of(raw) + 1 for raw in under_way.values())])
        raws = []
        for at, (one, name) in enumerate(zip(sends, names, strict=True)):
            if name in under_way:
                raws.append(under_way[name])
                continue
            assert one.to is not None, "an owner deploys nothing"
            ran = await self._try(one, head)
            if not ran.ok and at == 0:
                raise LocalError(f"it would revert: {ran.reason}")
            # a later call may need what an earlier one does, so its estimate may fail
            gas = max(one.least, ppm_ceil(ran.gas, _EAGER.gas_ppm)) if ran.ok else one.gas
            envelope = Envelope(self.chain.id, nonce, one.to, one.data, one.value, gas, offer)
            raws.append((await self.signer.signed(envelope))[1])
            nonce += 1
        return raws

    async def _try(self, one: BatchCall, head: Header) -> Simulation:
        """Return what a call would do on top of the head."""
        assert one.to is not None, "an owner deploys nothing"
        call = Call(one.to, one.data, self.signer.address, one.value)
        return await self.chain.simulate(call, head.ref)

    async def _mined(self, hashes: Sequence[bytes]) -> list[Receipt]:
        with trio.move_on_after(WAIT_S):
            while True:
                with suppress(RemoteFault):  # a new block is not with all endpoints at once
                    found = await self.chain.receipts(hashes)
                    mined = [receipt for receipt in found if receipt is not None]
                    if len(mined) == len(hashes):
                        return mined
                await trio.sleep(POLL_S)
        raise LocalError(
            f"sent, and not mined in {WAIT_S:g} s",
            where=", ".join(f"0x{hash_.hex()}" for hash_ in hashes),
            remedy="repeat the command to go on waiting: nothing is sent twice",
        )
