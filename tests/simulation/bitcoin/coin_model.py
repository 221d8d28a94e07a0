"""The clearing model with collateral on a UTXO chain."""

from dataclasses import replace

from keeper.chain.bitcoin.encoding import pay_to_key_hash
from keeper.chain.bitcoin.ledger import (
    COINS_TOPIC,
    BitcoinLedger,
    HubEvent,
    NewKey,
    NewOwner,
    decode_coins,
)
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.payments import spends
from keeper.chain.bitcoin.transactions import BitcoinOutput, Transaction
from keeper.chain.bitcoin.vault import vault_address
from keeper.chain.index.observation import SeenHead
from keeper.chain.index.table import IndexedLog, Table, initial_table
from keeper.common.hashing import keccak
from keeper.contracts.records.vault import balance
from keeper.devnet.nodes.litecoind import CHAIN, LEDGER, UNITS_PER_COIN, ledger_spec, with_litecoin
from keeper.flows.certified_state import CertifiedState
from keeper.network.deploy.ledger_plan import LTC
from keeper.network.epoch.member import rules
from keeper.settings.network import Feed
from keeper.settings.parameters import Parameters
from keeper.snapshot.decisions import Decision
from keeper.snapshot.settlement.bitcoin import NAME, payments_of
from tests.support.bitcoin.model import KEYS, OWNERS, outsider
from tests.support.models.clearing import (
    BOND,
    E8,
    GENESIS_MS,
    HOUSE,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

ALICE, PAYEE = trader(1), b"\x99" * 20
SPEC = ledger_spec()
VAULT, TOKEN = SPEC.contract("Vault") or b"", SPEC.tokens[0].address
HUB = replace(
    NETWORK.chain(A), feeds=tuple(sorted((*NETWORK.chain(A).feeds, Feed(LTC, b"\x17" * 20)),
                                         key=lambda feed: feed.market)),
)  # fmt: skip
WITH_COINS = replace(NETWORK, chains=(HUB, NETWORK.chain(B), SPEC))


class Coins:
    """A UTXO chain model with the same interface as the other chain models."""

    def __init__(self) -> None:
        self.id, self.number, self.rate = CHAIN, 1, 1_000
        self.network = NETWORKS[LEDGER]
        self.ledger = BitcoinLedger(self.network, VAULT, TOKEN, SPEC.finality_depth)
        self.table: Table = initial_table(folds=True)
        self.heads: dict[int, tuple[bytes, Table]] = {}
        self.asked: list[HubEvent] = []
        self.waiting: list[Transaction] = []
        self.fees = self.paid = self.halted_s = 0

    @property
    def timestamp(self) -> int:
        return GENESIS_MS // 1000 + self.number // 2 + self.halted_s  # as many blocks as views

    def mine(self) -> None:
        self.number += 1
        mined = [(transaction.txid, transaction) for transaction in self.waiting]
        records, _ = self.ledger.apply_block(
            self.number, self.timestamp, self.rate, self.asked, mined
        )
        self.asked, self.waiting = [], []
        self.table = self.table.apply(
            [IndexedLog(VAULT, topics, data, self.number) for _, topics, data in records]
        )
        self.heads[self.number] = (keccak(b"coins %d" % self.number), self.table)

    def head(self) -> SeenHead:
        block, table = self.heads[self.number]
        return SeenHead(CHAIN, self.number, block, table.root, self.timestamp)


class CoinEnv(ClearingEnv):
    """The clearing model with an additional UTXO chain."""

    def __post_init__(self) -> None:
        self.parameters = with_litecoin(Parameters.devnet([A, B]))
        self.rules = rules(WITH_COINS)
        self.prices = self.prices | {LTC: 80 * E8}
        super().__post_init__()
        self.setting = replace(self.setting, network=WITH_COINS)
        self.coins = Coins()
        self.chains[CHAIN] = self.coins  # type: ignore[assignment]
        self.coins.asked = [NewKey(1, KEYS[0]), NewOwner(ALICE, OWNERS[0])]
        self.coins.mine()
        for member in self.addresses:
            self.bond(member, BOND)

    def pay_in(self, value: int, key: int = 0) -> None:
        at = vault_address(self.coins.network, KEYS[key], ALICE, OWNERS[0]).locking
        self.coins.waiting.append(
            Transaction((outsider(self.coins.number),), (BitcoinOutput(value, at),))
        )

    def views(self, count: int = 1) -> list[Decision]:
        """Finalize views. Payments that they authorise are mined in the next block."""
        before = len(self.sealed)
        for _ in range(count):
            snapshot = self.view()
            for payment in payments_of(snapshot.state.rules[NAME]).get(CHAIN, ()):
                for spend in spends(self.coins.network, payment):
                    self.coins.waiting.append(spend.transaction)
                    self.coins.fees += spend.fee
                    self.coins.paid += sum(
                        output.value
                        for output in spend.transaction.outputs
                        if output.locking == pay_to_key_hash(PAYEE)
                    )
        return self.sealed[before:]

    def bring_all(self, decisions: list[Decision]) -> None:
        for decision in decisions:
            if decision.chain != CHAIN:
                self.bring(decision)

    def certified(self) -> CertifiedState:
        """Return the state that a trader's commands read. A snapshot has a view's header."""
        tables = {chain: model.table for chain, model in self.chains.items()}
        return CertifiedState(WITH_COINS, self.snapshot, self.snapshot.state, tables, ())

    def held(self, account: bytes) -> int:
        rows = decode_coins(self.coins.table.get(VAULT, COINS_TOPIC, account) or b"")
        return sum(coin.value for coin in rows)

    def balance_of(self, account: bytes) -> int:
        return balance(SPEC, self.coins.table, account, TOKEN)


def opened(deposit: int = 200 * UNITS_PER_COIN) -> CoinEnv:
    """Return a model in which Alice has UTXO collateral, credit, and a position."""
    env = CoinEnv()
    env.deposit(HOUSE, B, 1_000_000 * USD)
    env.pay_in(deposit)
    env.views(3)
    assert env.balance_of(ALICE) > 0
    env.request_credit(ALICE, 4_000 * USD)
    decisions = env.views(2)
    assert [decision.kind for decision in decisions if decision.kind == "Credit"] == ["Credit"]
    env.bring_all(decisions)
    env.increase(ALICE, 30 * UNIT)  # a 60,000 dollar position on 16,000 dollars of collateral
    env.views(1)
    return env
