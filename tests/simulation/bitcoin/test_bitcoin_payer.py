"""Threshold signing of UTXO payments: leader selection, crashes, fee bumps and key rotation."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from coincurve import PublicKeyXOnly

from keeper.chain.bitcoin.encoding import Reader
from keeper.chain.bitcoin.transactions import Outpoint, Transaction, read_transaction
from keeper.chain.index.table import initial_table
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.network.duties.bitcoin_payments import BitcoinPayer
from keeper.snapshot.settlement.bitcoin import NAME, payments_of
from keeper.transactions.bitcoin_lock import BitcoinLock, Claim
from p2p.service import Channel
from p2p.types import Committee, Member
from tests.support.bitcoin.model import CHAIN, COIN, CoinEnv
from tests.support.signing.keys import deal, seeded

LEAF, PAYEE = b"\x01" * 32, b"\x99" * 20
MIN_SIGNERS, MAX_SIGNERS = 3, 4


class Daemon:
    """The mempool shared by all members' daemons. Rejects double spends."""

    def __init__(self, env: CoinEnv) -> None:
        self.network, self.env = env.network, env
        self.waiting: dict[bytes, Transaction] = {}
        self.min_rate = 0

    async def is_in_mempool(self, txid: bytes) -> bool:
        await trio.lowlevel.checkpoint()
        return txid in self.waiting

    async def is_spent(self, coin: Outpoint) -> bool:
        return coin not in self.env.unspent

    async def submit(self, raw: bytes) -> bytes:
        transaction, txid, _ = read_transaction(Reader(raw))
        held = self.env.unspent
        if transaction.inputs[0].outpoint.txid in self.waiting:  # a child
            self.waiting[txid] = transaction
            return txid
        spent = [held[tx_input.outpoint][1] for tx_input in transaction.inputs]
        taken = {tx_input.outpoint for other in self.waiting.values() for tx_input in other.inputs}
        if txid not in self.waiting and taken & {
            tx_input.outpoint for tx_input in transaction.inputs
        }:
            raise RemoteFault("daemon", Reason.TX_REFUSED, "txn-mempool-conflict")
        fee = sum(coin.value for coin in spent) - sum(it.value for it in transaction.outputs)
        if 1_000 * fee < self.min_rate * transaction.vsize:
            raise RemoteFault("daemon", Reason.TX_REFUSED, "mempool min fee not met")
        homes = [self.env.at(coin) for coin in spent]
        outputs = [type(transaction.outputs[0])(c.value, h.locking) for c, h in homes]
        digests = transaction.sighashes(outputs)
        for (signature,), digest, (_, at) in zip(
            transaction.witnesses, digests, homes, strict=True
        ):
            assert PublicKeyXOnly(at.output[1:]).verify(signature, digest)
        self.waiting[txid] = transaction
        return txid


class Members:
    """One payer per member, each with its own database, and the messages between them.

    The first committee has four members. The second adds a fifth and has a new key.
    """

    def __init__(self, folder: Path, env: CoinEnv, epoch: int = 1) -> None:
        self.folder, self.env, self.daemon = folder, env, Daemon(env)
        self.peers = [b"peer %d" % at for at in range(MAX_SIGNERS + epoch - 1)]
        self.silent = set[int]()
        self.seats = [self.seat(number) for number in range(epoch, 0, -1)]
        self.payers = [self.begin(at) for at in range(len(self.peers))]
        self.frames = 0

    def seat(self, epoch: int):
        """Return a committee and the shares of its key."""
        count = MAX_SIGNERS + epoch - 1
        members = tuple(
            Member(bytes([at + 1]) * 20, peer) for at, peer in enumerate(self.peers[:count])
        )
        _, shares = deal(MIN_SIGNERS + epoch - 1, count, seed=("payers", epoch))
        return Committee(bytes(32), epoch, members, bytes(32)), list(shares.values())

    def key(self, epoch: int) -> bytes:
        return self.seat(epoch)[1][0].group.x_only

    def begin(self, at: int) -> BitcoinPayer:
        """Return a member's payer, freshly started."""
        home = self.folder / str(at)
        (home / "keys").mkdir(parents=True, exist_ok=True)
        lock = BitcoinLock(Store(home / "node.db"), home / "keys")
        seats = [(committee, shares[at]) for committee, shares in self.seats if at < len(shares)]
        link = SimpleNamespace(
            send=lambda peer, frame: self.carry(at, peer, frame), report=lambda *_: None
        )
        nonces = seeded(("nonces", at, id(lock)))
        return BitcoinPayer(self.env.net, {CHAIN: self.daemon}, lock, link, seats, nonces)

    def carry(self, sender: int, peer: bytes, frame: bytes) -> None:
        assert frame[:1] == bytes((Channel.COINS,))
        self.frames += 1
        to = self.peers.index(peer)
        if not {sender, to} & self.silent:
            self.payers[to].on_frame(self.peers[sender], frame[1:])

    def start(self, nursery: trio.Nursery) -> None:
        for payer in self.payers:
            nursery.start_soon(payer.run)

    def final(self) -> None:
        """Finalize the next view and notify every payer."""
        self.env.view()
        shown = SimpleNamespace(
            state=SimpleNamespace(rules={NAME: self.env.state}),
            cache=SimpleNamespace(sources=SimpleNamespace(tables={CHAIN: self.env.table})),
        )
        for payer in self.payers:
            payer.on_final(shown)


@pytest.fixture
def members(tmp_path: Path) -> Members:
    env = CoinEnv()
    made = Members(tmp_path, env)
    env.key(made.key(1))
    env.block(env.pay((0, COIN), (0, 3 * COIN)))
    env.decide(LEAF, "Release", 0, 2 * COIN, PAYEE)
    return made


async def test_one_payment_of_two_coins_is_signed_once(
    members: Members, autojump_clock, nursery
) -> None:
    members.start(nursery)
    await trio.sleep(0.5)  # between two polls, so the nonce offers arrive before the leader asks
    members.final()
    await trio.sleep(5)
    (paid,) = members.daemon.waiting.values()
    assert len(paid.inputs) == 2
    # one offer from each other member, then a request to two of them and their two answers
    assert members.frames == 3 + 2 + 2
    members.env.block(paid)
    members.final()
    await trio.sleep(60)
    assert len(members.daemon.waiting) == 1


async def test_an_unsigned_payment_is_pending_with_its_cause(members, autojump_clock, nursery):
    def causes():
        return {work.name: work.cause for work in members.payers[0].pending()}

    members.silent |= {1, 2, 3}
    members.start(nursery)
    members.final()
    await trio.sleep(60)
    assert causes()["broadcast of a payment"] == "too few members have signed it"
    members.silent.clear()
    members.final()
    await trio.sleep(120)
    assert list(causes()) == ["payment"]
    assert "lacks confirmations" in causes()["payment"]


async def test_a_view_without_payments_on_one_chain_releases_no_lock_on_another(
    members: Members,
) -> None:
    other = ChainId(3)
    net, home = members.env.net, members.folder / "0"
    net = replace(net, chains=(*net.chains, replace(net.chains[0], id=other)))
    lock = BitcoinLock(Store(home / "node.db"), home / "keys")
    committee, shares = members.seats[0]
    chains = {CHAIN: members.daemon, other: members.daemon}
    payer = BitcoinPayer(net, chains, lock, Mock(), [(committee, shares[0])], seeded("nonces"))
    members.env.view()
    tables = {CHAIN: members.env.table, other: initial_table(folds=False)}
    for state in (members.env.state, b""):  # a view with a payment, then one without
        payer.on_final(
            SimpleNamespace(
                state=SimpleNamespace(rules={NAME: state}),
                cache=SimpleNamespace(sources=SimpleNamespace(tables=tables)),
            )
        )
    unspent = frozenset(coin.encode() for coin in members.env.unspent)
    assert len(unspent) == 2
    assert lock.acquire([Claim(LEAF, tuple(unspent), b"another payout")], unspent) == (False,)


async def test_the_next_member_leads_if_the_first_is_silent(
    members: Members, autojump_clock, nursery
) -> None:
    members.silent = {int.from_bytes(LEAF[:4], "big") % MAX_SIGNERS}
    members.start(nursery)
    members.final()
    await trio.sleep(20)
    assert len(members.daemon.waiting) == 1


async def test_killed_members_sign_the_same_payment_again(members: Members, autojump_clock) -> None:
    """They crash between locking and signing, and again after the payment was broadcast."""
    members.final()
    members.payers = [members.begin(at) for at in range(MAX_SIGNERS)]
    for _ in range(2):
        async with background_tasks() as nursery:
            members.start(nursery)
            members.final()
            await trio.sleep(40)
        assert len(members.daemon.waiting) == 1
        members.payers = [members.begin(at) for at in range(MAX_SIGNERS)]


async def test_a_fee_bump_replaces_the_first_transaction(
    members: Members, autojump_clock, nursery
) -> None:
    members.start(nursery)
    members.final()
    await trio.sleep(5)
    (first,) = members.daemon.waiting.values()
    members.daemon.waiting.clear()  # daemons evict a transaction that is replaced by fee
    for _ in range(8):
        members.env.block()
        members.final()
    await trio.sleep(20)
    (second,) = members.daemon.waiting.values()
    assert first.txid != second.txid
    assert first.inputs == second.inputs
    assert first.outputs[0] == second.outputs[0]


async def test_a_full_mempool_gets_a_dearer_parent_and_then_its_children(tmp_path, autojump_clock):
    env = CoinEnv("litecoin")
    members = Members(tmp_path, env)
    env.key(members.key(1))
    env.block(env.pay((0, COIN)))
    for _ in range(30):
        env.block()
    env.decide(LEAF, "Release", 0, COIN // 10, PAYEE)
    members.daemon.min_rate = 2 * env.rate
    async with background_tasks() as nursery:
        members.start(nursery)
        for _ in range(200):
            members.final()
            await trio.sleep(env.network.spacing_s)
            env.block()
            if len(members.daemon.waiting) > 1:
                break
    parent, child = members.daemon.waiting.values()
    assert (parent.outputs[0].value, child.inputs[0].outpoint.txid) == (COIN // 10, parent.txid)
    env.block(parent, child)
    env.view()
    assert not payments_of(env.state).get(CHAIN)


async def test_continuing_members_sign_for_the_old_key_and_all_for_the_new(
    tmp_path: Path, autojump_clock, nursery
) -> None:
    env = CoinEnv()
    members = Members(tmp_path, env, epoch=2)
    env.key(members.key(1))
    env.block(env.pay((0, 3 * COIN), (1, COIN)))
    env.key(members.key(2))
    env.decide(LEAF, "Release", 0, COIN, PAYEE)
    members.start(nursery)
    members.final()
    await trio.sleep(30)
    release, sweep = sorted(members.daemon.waiting.values(), key=lambda t: -len(t.outputs))
    assert (len(release.outputs), len(sweep.outputs)) == (3, 1)
    env.block(release, sweep)
    members.daemon.waiting.clear()
    assert {c.committee for member in (0, 1) for c in env.coins(member)} == {members.key(2)}
    env.decide(b"\x02" * 32, "Release", 1, COIN // 2, PAYEE)
    members.final()
    await trio.sleep(30)
    (second,) = members.daemon.waiting.values()
    assert len(second.inputs) == 1
