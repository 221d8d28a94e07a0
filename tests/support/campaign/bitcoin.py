"""The campaign's Bitcoin-family ledger: holders deposit and withdraw, and mining is slow."""

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import TYPE_CHECKING

from keeper.chain.bitcoin.ledger import (
    COINS_TOPIC,
    BitcoinLedger,
    HubEvent,
    NewKey,
    NewOwner,
    VaultUtxo,
    WithdrawalRequest,
    decode_coins,
)
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.payments import BitcoinPayment, spends
from keeper.chain.bitcoin.transactions import BitcoinOutput, Transaction
from keeper.chain.bitcoin.vault import vault_address
from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.common.hashing import keccak
from keeper.contracts.records.vault import balance
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN, ledger_spec
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.settlement.bitcoin import NAME, payments_of
from tests.support.bitcoin.model import outsider
from tests.support.campaign.committee import group_key
from tests.support.campaign.invariants import require

if TYPE_CHECKING:
    from tests.support.campaign.network import ModelledNetwork

RECEIVER = b"\x99" * 20


def _x_only(number: int) -> bytes:
    return group_key(number).public_key.format()[1:]


class Coins:
    """One final block per view. `delay_s` gives the time until a decided payment is mined."""

    def __init__(
        self, run: ModelledNetwork, holders: Sequence[str], delay_s: Callable[[], int]
    ) -> None:
        self.holders = holders
        self._delay_s = delay_s
        self.run, self.spec = run, ledger_spec()
        self.network, self.token = NETWORKS[self.spec.ledger], self.spec.tokens[0].address
        self.ledger = BitcoinLedger(
            self.network, self.spec.vault, self.token, self.spec.finality_depth
        )
        self.table: Table = FOLDING
        self.blocks: list[tuple[CutBlock, Table]] = []
        self.height, self.epoch, self.nonce = 0, 0, 0
        owners = (NewOwner(run.id(actor), _x_only(1_000 + at)) for at, actor in enumerate(holders))
        self.asked: list[HubEvent] = list(owners)
        self.deposits: list[tuple[bytes, int]] = []
        self.is_congested = False
        """Whether no payment is mined."""
        self.mined_at: dict[bytes, int] = {}
        self.deposited: dict[int, Counter[bytes]] = {}
        """Block height → account → the sum of its deposits in that block."""
        self.withdrawn = Counter[bytes]()
        """Account → the sum of its mined withdrawals."""

    def move(self, draw: Random) -> None:
        """Let three holders deposit, or ask for a part of their coins."""
        for account in map(self.run.id, draw.sample(self.holders, 3)):
            amount_held = balance(self.spec, self.table, account, self.token)
            if amount_held < UNITS_PER_COIN or draw.random() < 0.2:
                self.deposits.append((account, draw.randint(1, 10) * UNITS_PER_COIN))
            else:
                self.request(account, amount_held * draw.randint(1, 100) // 100)

    def request(self, account: bytes, amount: int) -> None:
        """Request a withdrawal."""
        self.nonce += 1
        self.asked.append(WithdrawalRequest(account, amount, RECEIVER, self.nonce))

    def go_on(self, now: int) -> None:
        """Add a block. Deposits go to the newest key, in blocks that bring no new key."""
        mined = self._due_payments(now)
        self.height += 1
        epoch = self.run.chains[0].env.call("Committee", "current").value
        if epoch > self.epoch:
            self.epoch = epoch
            self.asked.append(NewKey(epoch, _x_only(epoch)))
            self.run.counts["coin payments across a rotation"] += len(self.mined_at)
        else:
            for account, value in self.deposits:
                self.nonce += 1
                to = vault_address(
                    self.network, self.ledger.keys[-1], account, self.ledger.owners[account]
                )
                mined.append(
                    Transaction((outsider(self.nonce),), (BitcoinOutput(value, to.locking),))
                )
                self.deposited.setdefault(self.height, Counter())[account] += value
            self.deposits = []
        block = [(transaction.txid, transaction) for transaction in mined]
        records, _ = self.ledger.apply_block(self.height, now, 5_000, self.asked, block)
        logs = [IndexedLog(self.spec.vault, *record[1:], self.height) for record in records]
        self.table, self.asked = self.table.apply(logs), []
        name = keccak(b"coins %d" % self.height)
        self.blocks = [
            (CutBlock(self.spec.id, self.height, name, self.table.root, now), self.table)
        ]

    def holds_up(self, account: bytes) -> bool:
        """Return whether a payment of an account's coins waited to be mined in the last block."""
        return any(one.account == account and one.leaf in self.mined_at for one in self._payments())

    def _payments(self) -> Sequence[BitcoinPayment]:
        return payments_of(self.run.snapshot.state.rules.get(NAME, b"")).get(self.spec.id, ())

    def _due_payments(self, now: int) -> list[Transaction]:
        waiting, mined = {}, []
        for payment in self._payments():
            delay = self._delay_s()
            due = self.mined_at.get(payment.leaf, now + delay)
            if due > now or self.is_congested:
                waiting[payment.leaf] = due
            else:
                mined += [spend.transaction for spend in spends(self.network, payment)]
                self.run.counts["coin payments"] += 1
                if payment.payout and RECEIVER in payment.payout.locking:
                    self.withdrawn[payment.account] += payment.payout.value
        self.mined_at = waiting
        return mined

    def final(self, now: int) -> CutBlock:
        """Return the newest block."""
        return self.blocks[0][0]

    def immature(self, account: bytes) -> int:
        """Return the part of an account's deposits that needs more confirmations to count.

        The deposits of one block together count up to confirmations times half the block subsidy.
        """
        amount = 0
        for height, deposits in self.deposited.items():
            confirmations = self.height - height + 1 + self.spec.finality_depth
            limit, total = confirmations * self.network.credit_step(height), deposits.total()
            amount += deposits[account] * max(0, total - limit) // total
        return amount

    def _coins(self, account: bytes) -> Sequence[VaultUtxo]:
        return decode_coins(self.table.get(self.spec.vault, COINS_TOPIC, account) or b"")

    def check(self) -> None:
        """Every holder's mature coins count for it, less the fee reserves, and no others do."""
        for actor in self.holders:
            account = self.run.id(actor)
            amount_held = sum(coin.value for coin in self._coins(account))
            counted = balance(self.spec, self.table, account, self.token)
            mature = max(0, amount_held - self.immature(account))
            detail = f"{actor} has {amount_held} in coins, {mature} are mature, and {counted} count"
            require(mature - UNITS_PER_COIN // 100 <= counted <= mature, "ownership", detail)
