"""A Bitcoin vault for tests, with a scripted hub and members that sign immediately."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest

from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.bitcoin.hub_events import EXIT_KEY_TOKEN
from keeper.chain.bitcoin.payments import Spend
from keeper.chain.bitcoin.transactions import Transaction
from keeper.chain.port import BlockRef, Header, Level, Log
from keeper.common.abi import word
from keeper.common.errors import UnreachableError
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei, symbol
from keeper.contracts.records.committee import EPOCH_INSTALLED
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.devnet.nodes.litecoind import find_litecoind
from keeper.settings.network import ChainSpec, Token
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.suite import Identifier
from p2p.frost.tweak import tweaked_group, tweaked_share
from tests.support.signing.keys import seeded


def require_litecoind() -> None:
    """Skip the test if the daemon is not installed."""
    try:
        find_litecoind()
    except UnreachableError as error:
        pytest.skip(str(error))


HUB = ChainSpec(ChainId(1), (("Committee", b"\x0c" * 20), ("Vault", b"\x0f" * 20)))
LTC = Token(symbol("LTC"), keccak(b"litecoin")[12:], 8)
COINS = ChainSpec(
    ChainId(2), (("Vault", keccak(b"vault of coins")[12:]),), (LTC,), finality_depth=2,
    ledger="litecoin-regtest",
)  # fmt: skip


@dataclass
class Hub:
    """A hub's final blocks: one per scripted event, with wall-clock timestamps."""

    blocks: list[tuple[int, list[Log]]] = field(default_factory=lambda: [(0, [])])

    def _ref(self, number: int) -> BlockRef:
        return BlockRef(HUB.id, BlockNumber(number), number.to_bytes(32, "big"))

    def say(self, address: bytes, topics: tuple[bytes, ...], data: bytes, at: int = 0) -> None:
        ref = self._ref(len(self.blocks))
        self.blocks.append((at or int(time.time()), [Log(ref, 0, b"", address, topics, data)]))

    def install(self, epoch: int, group: GroupKey, at: int = 0) -> None:
        topics = (EPOCH_INSTALLED, epoch.to_bytes(32, "big"))
        self.say(b"\x0c" * 20, topics, group.x_only + bytes(64), at)

    def own(self, account: bytes, key: bytes, at: int = 0) -> None:
        self._request(account, EXIT_KEY_TOKEN, int.from_bytes(key, "big"), b"\x01" * 20, 1, at)

    def wish(self, account: bytes, amount: int, to: bytes, nonce: int, at: int = 0) -> None:
        self._request(account, LTC.address, amount, to, nonce, at)

    def _request(
        self, account: bytes, token: bytes, amount: int, to: bytes, nonce: int, at: int
    ) -> None:
        data = amount.to_bytes(32, "big") + word(to) + nonce.to_bytes(32, "big")
        self.say(b"\x0f" * 20, (WITHDRAW_REQUESTED_TOPIC, account, word(token)), data, at)

    # the part of the chain port that the ledger uses

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        """Return a head that is an hour ahead, so that the ledger never waits for the hub."""
        last = len(self.blocks) - 1
        return Header(
            self._ref(last), b"", Timestamp(int(time.time()) + 3600), b"", b"", Wei(0), 0, 0
        )

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        return [
            Header(self._ref(n), b"", Timestamp(self.blocks[n][0]), b"", b"", Wei(0), 0, 0)
            for n in numbers
        ]

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[int, tuple[Log, ...]]:
        matching = [log for _, logs in self.blocks[first : last.number + 1] for log in logs]
        return last.number, tuple(matching)


def chain_of(url: str, hub: Hub, store: Store | None = None) -> BitcoinChain:
    """Return the ledger as a keeper sees it."""
    return BitcoinChain(COINS, [url], store or Store(":memory:"), hub, HUB)  # type: ignore[arg-type]


def signed(spend: Spend, shares: dict[Identifier, KeyShare]) -> Transaction:
    """Return a transaction signed by the first members that suffice."""
    base = next(iter(shares.values())).group
    signers, draw = list(shares.values())[: base.min_signers], seeded(spend.transaction.txid)
    stacks = []
    digests = spend.transaction.sighashes(spend.outputs)
    for digest, (home, _) in zip(digests, spend.spent, strict=True):
        group = tweaked_group(base, home.tweaks)
        tweaked = [tweaked_share(share, group, home.tweaks) for share in signers]
        nonces = [generate_nonces(share, draw) for share in tweaked]
        package = SigningPackage(digest, sorted_commitments([n.commitments for n in nonces]))
        session = SigningSession(group, package)
        signature_shares = [sign(session, *pair) for pair in zip(tweaked, nonces, strict=True)]
        signature = aggregate(session, {share.identifier: share for share in signature_shares})
        assert isinstance(signature, Signature)
        stacks.append((signature.bip340(),))
    return spend.transaction.signed(stacks)
