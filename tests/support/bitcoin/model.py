"""An in-memory UTXO ledger: blocks of arbitrary transactions, and the resulting records.

    env.block(pay(home, 10 * COIN))       one more final block
    env.decide(leaf, …); env.view()     the coins that the settlement rule chooses

Signatures are left out: nothing here looks at them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import cast

from eth_abi.abi import encode

from keeper.chain.bitcoin.ledger import (
    COINS_TOPIC,
    BitcoinLedger,
    HubEvent,
    NewKey,
    NewOwner,
    VaultUtxo,
    decode_coins,
)
from keeper.chain.bitcoin.networks import NETWORKS, sha256d
from keeper.chain.bitcoin.payments import BitcoinPayment, Spend, spends
from keeper.chain.bitcoin.transactions import BitcoinOutput, Input, Outpoint, Transaction
from keeper.chain.bitcoin.vault import VaultAddress, vault_address
from keeper.chain.index.table import IndexedLog, initial_table
from keeper.common.units import ChainId
from keeper.contracts.records.committee import EPOCH_INSTALLED
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.contracts.records.vault import balance
from keeper.contracts.releases import CURRENT_VERSION
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.decisions import Context, CutBlock, Decision
from keeper.snapshot.settlement.bitcoin import BitcoinRule, payments_of
from tests.support.bitcoin.vault import LTC
from tests.support.signing.keys import deal

COIN = 10**8
VAULT = b"\x77" * 20
KEYS = [deal(2, 3, seed=("committee", at))[0].x_only for at in range(3)]
OWNERS = [deal(2, 3, seed=("owner", at))[0].x_only for at in range(4)]
ACCOUNTS = [bytes([0xA0 + at]) * 32 for at in range(4)]
CHAIN = ChainId(2)
COMMITTEE = b"\x78" * 20
HUB = ChainSpec(ChainId(1), (("Committee", COMMITTEE),), version=CURRENT_VERSION)


def outsider(number: int) -> Input:
    """Return an input that spends a third party's UTXO."""
    return Input(Outpoint(sha256d(number.to_bytes(8, "big")), 0))


@dataclass
class CoinEnv:
    """See the module; `name` is the ledger's, one owner's key stands for each account."""

    name: str = "bitcoin"
    height: int = 900_000
    time: int = 1_750_000_000
    depth: int = 2
    rate: int = 5_000
    decisions: list[Decision] = field(default_factory=list)
    state: bytes = b""
    paid: int = 0

    def __post_init__(self) -> None:
        self.network, self.keys = NETWORKS[self.name], list(KEYS)
        tokens = (LTC,)
        self.spec = ChainSpec(CHAIN, (("Vault", VAULT),), tokens, ledger=self.name)
        self.net = NetworkSpec(
            bytes(32),
            0,
            500,
            HUB.id,
            (self.spec, HUB),
            rule_set=RULE_SET,
            generation=GENERATION_2,
        )
        self.epoch, self.hub = 1, initial_table(folds=True)
        self.ledger = BitcoinLedger(self.network, VAULT, LTC.address, self.depth)
        self.table = initial_table(folds=True)
        owners = [NewOwner(*pair) for pair in zip(ACCOUNTS, OWNERS, strict=True)]
        self.block(asked=[NewKey(1, KEYS[0]), *owners])

    def home(self, account: int, committee: int = 0) -> VaultAddress:
        return vault_address(self.network, self.keys[committee], ACCOUNTS[account], OWNERS[account])

    def key(self, committee: bytes) -> None:
        """Let coins be paid to a committee whose shares the test holds."""
        self.keys[0] = committee
        self.block(asked=[NewKey(9, committee)])

    def begin_epoch(self, epoch: int) -> None:
        """Install the keys up to an epoch on the hub. The ledger learns of them by `NewKey`."""
        self.epoch = epoch
        for number, key in enumerate(self.keys[:epoch], 1):
            data = encode(("bytes32", "bytes32", "address[]"), (key, bytes(32), []))
            topics = (EPOCH_INSTALLED, number.to_bytes(32))
            self.hub = self.hub.apply([IndexedLog(COMMITTEE, topics, data)])

    @property
    def unspent(self) -> dict[Outpoint, tuple[bytes, VaultUtxo]]:
        """The vault's coins with their accounts, as the index shows them to a keeper."""
        rows = self.table.records(VAULT, COINS_TOPIC)
        return {coin.outpoint: (key[0], coin) for key, data in rows for coin in decode_coins(data)}

    def at(self, coin: VaultUtxo) -> tuple[VaultUtxo, VaultAddress]:
        """Return a coin and where it lies."""
        account, _ = self.unspent[coin.outpoint]
        return coin, vault_address(self.network, coin.committee, account, coin.owner)

    def pay(self, *outputs: tuple[int, int], committee: int = 0) -> Transaction:
        """Return a third party's payment of (account, amount) pairs."""
        self.paid += 1
        tx_outputs = [
            BitcoinOutput(value, self.home(account, committee).locking)
            for account, value in outputs
        ]
        return Transaction((outsider(self.paid),), tuple(tx_outputs))

    def block(
        self, *transactions: Transaction, asked: Sequence[HubEvent] = (), passed: int = 0
    ) -> None:
        """Add a final block, so many seconds after the last one."""
        self.height += 1
        self.time += passed or self.network.spacing_s
        records, _ = self.ledger.apply_block(
            self.height,
            self.time,
            self.rate,
            asked,
            [(transaction.txid, transaction) for transaction in transactions],
        )
        logs = [IndexedLog(VAULT, topics, data, self.height) for _, topics, data in records]
        self.table = self.table.apply(logs)

    def balance(self, account: int) -> int:
        return balance(self.spec, self.table, ACCOUNTS[account], LTC.address)

    def coins(self, account: int) -> tuple[VaultUtxo, ...]:
        return decode_coins(self.table.get(VAULT, COINS_TOPIC, ACCOUNTS[account]) or b"")

    def decide(self, leaf: bytes, kind: str, account: int, amount: int, to: bytes) -> Decision:
        """Add a decision that is outstanding until its leaf is used."""
        fields_by_kind = {
            "Release": (ACCOUNTS[account], LTC.address, amount, to, 1),
            "Transfer": (ACCOUNTS[account], to, LTC.address, amount),
        }
        decision = Decision(kind, CHAIN, VAULT, leaf, leaf, fields_by_kind[kind])
        self.decisions.append(decision)
        return decision

    def view(self) -> tuple[BitcoinPayment, ...]:
        """Run a view on the unpaid decisions, and return the payments in flight."""
        self.decisions = [
            decision
            for decision in self.decisions
            if self.table.get(VAULT, LEAF_USED_TOPIC, decision.leaf) is None
        ]
        context = SimpleNamespace(
            network=self.net,
            epoch=self.epoch,
            tables={HUB.id: self.hub},
            outstanding=tuple(self.decisions),
            cut={CHAIN: CutBlock(CHAIN, self.height, b"", b"", self.time)},
            chains_at_cut=lambda: [(self.spec, self.table)],
        )
        self.state, decisions = BitcoinRule().derive(cast(Context, context), self.state)
        assert decisions == ()
        return payments_of(self.state).get(CHAIN, ())

    def spends(self, payment: BitcoinPayment) -> tuple[Spend, ...]:
        return spends(self.network, payment)
