"""Turn the blocks of a Bitcoin-family chain into the records that a `Vault` contract would log.

    blocks ───────────────┐                       Balance, WithdrawRequested, LeafUsed
    requests on the hub ──┴─▶ `apply_block` ─▶    and its own records: Coins, Held and the keys

Margins, credits, withdrawals and transfers therefore need not know about UTXOs. The records follow
from final blocks alone: a request or key applies from the first block that is not older than it.

A deposit counts as collateral gradually (it matures): from `credit_from` confirmations on, one
block's deposits count up to confirmations × `credit_step`. The fee to spend it at the highest
expected fee rate (`stress_rate`) is deducted. It does not count if the committee key of its address
had already been replaced, or once it has not moved for 75 days, because after 90 days its owner can
spend it alone, with the owner's exit key.

A payment of the vault names its decision in an OP_RETURN output: leaf ‖ receiving account ‖ nonce.
Only the committee's key can sign an input with the replace-by-fee sequence `RBF_SEQUENCE`, because
the owner's script forbids that sequence.

Payments have the lock time `PAYMENT_LOCK_TIME`. Their outputs count under the current and the
previous committee's key, and the part of their inputs that did not count yet goes on maturing. The
first release's payments have the lock time 0, and their records must stay identical in every
release.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from keeper.chain.bitcoin.encoding import op_return_data
from keeper.chain.bitcoin.networks import BitcoinNetwork
from keeper.chain.bitcoin.transactions import RBF_SEQUENCE, Outpoint, Transaction
from keeper.chain.bitcoin.vault import NO_EXIT_KEY, is_key, vault_address
from keeper.common.abi import word
from keeper.common.hashing import type_hash
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC, WITHDRAW_REQUESTED_TOPIC

COINS_TOPIC = type_hash("Coins(bytes32,bytes)")  # one account's UTXOs
HELD_TOPIC = type_hash("Held(uint256)")  # the sum of all UTXOs
EXIT_KEY_TOPIC = type_hash("ExitKey(bytes32,bytes32)")
VAULT_KEY_TOPIC = type_hash("VaultKey(bytes32,uint32)")
FEE_RATE_TOPIC = type_hash("FeeRate(uint256)")

KEYS_KEPT: Final = 2
"""The number of committees whose addresses are watched: the current and the previous one."""
MAX_UTXO_AGE_S: Final = 75 * 86_400
"""An output that has not moved for this long no longer counts as collateral."""
INPUT_VSIZE, SPEND_VSIZE = 58, 240
"""Virtual bytes of one further input, and of a payment with one input."""
PAYMENT_LOCK_TIME: Final = 1
"""The lock time of payments. It is a block height long past, so it locks nothing."""
FEE_RATE_BLOCKS: Final = 6
"""Blocks whose median gives the fee rate."""
MIN_RATE: Final = 1000
"""The minimum relay fee rate, in base units per 1,000 virtual bytes."""

Record = tuple[bytes, tuple[bytes, ...], bytes]
"""(transaction ID, topics, data) of one event. The ID is empty if no transaction caused it."""


@dataclass(frozen=True, slots=True)
class VaultUtxo:
    """An unspent output of the vault.

    Args:
        outpoint, value: the output.
        committee, owner: the keys from which its address is derived.
        time: of its block, unix seconds.
    """

    outpoint: Outpoint
    value: int
    committee: bytes
    owner: bytes
    time: int

    def encode(self) -> bytes:
        """Return the 116-byte encoding."""
        numbers = self.value.to_bytes(8, "big") + self.time.to_bytes(8, "big")
        return self.outpoint.encode() + numbers + self.committee + self.owner


COIN_BYTES: Final = 116


def decode_coins(data: bytes) -> tuple[VaultUtxo, ...]:
    """Return the coins of a `Coins` record, by outpoint."""
    coins = []
    for at in range(0, len(data) - COIN_BYTES + 1, COIN_BYTES):
        row = data[at : at + COIN_BYTES]
        outpoint = Outpoint(row[:32], int.from_bytes(row[32:36], "little"))
        value, time = int.from_bytes(row[36:44], "big"), int.from_bytes(row[44:52], "big")
        coins.append(VaultUtxo(outpoint, value, row[52:84], row[84:], time))
    return tuple(coins)


# ---- events on the hub


@dataclass(frozen=True, slots=True)
class NewKey:
    """A committee's key is installed on the hub."""

    epoch: int
    key: bytes


@dataclass(frozen=True, slots=True)
class NewOwner:
    """An account registers its exit key. The first registration is permanent."""

    account: bytes
    key: bytes


@dataclass(frozen=True, slots=True)
class WithdrawalRequest:
    """An account requests a withdrawal to a key hash. An amount of 0 cancels the request."""

    account: bytes
    amount: int
    to: bytes
    nonce: int


HubEvent = NewKey | NewOwner | WithdrawalRequest


@dataclass(frozen=True, slots=True)
class Remark:
    """The OP_RETURN data with which a vault payment identifies its decision.

    Args:
        leaf: the decision that it executes.
        to: the account that receives the first output; zeros for a withdrawal.
        nonce: the nonce of the request that it serves.
    """

    leaf: bytes
    to: bytes = bytes(32)
    nonce: int = 0

    def encode(self) -> bytes:
        """Return the 72-byte encoding."""
        return self.leaf + self.to + self.nonce.to_bytes(8, "big")

    @classmethod
    def of(cls, transaction: Transaction) -> Remark | None:
        """Return the remark of a transaction, if it has one."""
        for output in transaction.outputs:
            data = op_return_data(output.locking) or b""
            if len(data) == 72:
                return cls(data[:32], data[32:64], int.from_bytes(data[64:], "big"))
        return None


@dataclass(slots=True)
class _AccountUtxo:
    """A UTXO, its account and its deposit height, which is None for outputs of vault payments."""

    coin: VaultUtxo
    account: bytes
    deposited: int | None
    counts: bool


class _Saved(msgspec.Struct):
    """The fields of a `BitcoinLedger`."""

    keys: list[bytes]
    owners: dict[bytes, bytes]
    addresses: dict[bytes, tuple[bytes, bytes, bytes]]
    utxos: list[_AccountUtxo]
    deposits: dict[int, int]
    depositors: dict[int, set[bytes]]
    immature: dict[int, dict[bytes, int]]
    requests: dict[bytes, WithdrawalRequest]
    balances: dict[bytes, int]
    fee_rates: list[int]


@dataclass(slots=True)
class BitcoinLedger:
    """The vault's state after the last applied block.

    Args:
        network: the consensus rules.
        vault, token: the addresses that represent the vault and its token in the records.
        depth: the finality depth; this many blocks lie on top of every applied block.
        keys: the watched committee keys, newest last.
        owners: account → its exit key.

    Invariants: the sum of all balances never exceeds that of the UTXOs; UTXOs are ordered by age.
    """

    network: BitcoinNetwork
    vault: bytes
    token: bytes
    depth: int
    keys: list[bytes] = field(default_factory=list)
    owners: dict[bytes, bytes] = field(default_factory=dict)
    _addresses: dict[bytes, tuple[bytes, bytes, bytes]] = field(default_factory=dict)
    """Locking script → (committee, account, owner)."""
    _utxos: dict[Outpoint, _AccountUtxo] = field(default_factory=dict)
    _utxos_by_account: dict[bytes, dict[Outpoint, _AccountUtxo]] = field(default_factory=dict)
    _deposits: dict[int, int] = field(default_factory=dict)
    """Block → sum of its deposits, while they do not count in full."""
    _depositors: dict[int, set[bytes]] = field(default_factory=dict)
    """Block → the accounts of those deposits."""
    _immature: dict[int, Counter[bytes]] = field(default_factory=dict)
    """Block → account → deposits of that block that our payments spent before they matured."""
    _requests: dict[bytes, WithdrawalRequest] = field(default_factory=dict)
    _balances: dict[bytes, int] = field(default_factory=dict)
    _fee_rates: list[int] = field(default_factory=list)

    @property
    def total(self) -> int:
        """The sum of all coins of the vault."""
        return sum(utxo.coin.value for utxo in self._utxos.values())

    def save(self) -> bytes:
        """Return the state, which only this release can `restore`."""
        saved = _Saved(
            keys=self.keys,
            owners=self.owners,
            addresses=self._addresses,
            utxos=list(self._utxos.values()),
            deposits=self._deposits,
            depositors=self._depositors,
            immature={height: dict(spent) for height, spent in self._immature.items()},
            requests=self._requests,
            balances=self._balances,
            fee_rates=self._fee_rates,
        )
        return msgspec.msgpack.encode(saved)

    def restore(self, encoded: bytes) -> None:
        """Give a new ledger a saved state."""
        saved = msgspec.msgpack.decode(encoded, type=_Saved)
        self.keys, self.owners, self._addresses = saved.keys, saved.owners, saved.addresses
        self._deposits, self._depositors = saved.deposits, saved.depositors
        self._immature = {height: Counter(spent) for height, spent in saved.immature.items()}
        self._requests, self._balances = saved.requests, saved.balances
        self._fee_rates = saved.fee_rates
        for utxo in saved.utxos:
            self._add(utxo)

    def _add(self, utxo: _AccountUtxo) -> None:
        self._utxos[utxo.coin.outpoint] = utxo
        self._utxos_by_account.setdefault(utxo.account, {})[utxo.coin.outpoint] = utxo

    def apply_block(
        self,
        height: int,
        time: int,
        rate: int,
        hub_events: Sequence[HubEvent],
        transactions: Iterable[tuple[bytes, Transaction]],
    ) -> tuple[list[Record], list[tuple[bytes, Transaction]]]:
        """Apply the next block.

        Args:
            height: the block's height.
            time: the block's timestamp in unix seconds.
            rate: the block's average fee rate, in base units per 1,000 virtual bytes.
            hub_events: the hub's events since the previous block, in order.
            transactions: IDs and transactions without the coinbase. Those that do not touch the
                vault change nothing.

        Returns:
            The records, and the transactions that touched the vault.
        """
        records: list[Record] = []
        for event in hub_events:
            records += self._apply_hub_event(event)
        records += self._fee_rate_records(rate)
        touched, relevant = set[bytes](), []
        for txid, transaction in transactions:
            changed = self._apply_transaction(height, time, txid, transaction, records)
            if changed:
                touched |= changed
                relevant.append((txid, transaction))
        records += self._balance_records(height, time, touched)
        return records, relevant

    # ---- the hub

    def _apply_hub_event(self, event: HubEvent) -> Iterator[Record]:
        match event:
            case NewKey(epoch, key):
                if is_key(key) and key not in self.keys:
                    self.keys = [*self.keys, key][-KEYS_KEPT:]
                    self._addresses = {
                        locking: derivation
                        for locking, derivation in self._addresses.items()
                        if derivation[0] in self.keys
                    }
                    for account in self.owners:
                        self._watch(key, account)
                    yield b"", (VAULT_KEY_TOPIC,), key + epoch.to_bytes(32, "big")
            case NewOwner(account, key):
                if is_key(key) and account not in self.owners:
                    self.owners[account] = key
                    for committee in self.keys:
                        self._watch(committee, account)
                    yield b"", (EXIT_KEY_TOPIC, account), key
            case WithdrawalRequest(account, amount, to, nonce):
                self._requests[account] = event
                data = amount.to_bytes(32, "big") + word(to) + nonce.to_bytes(32, "big")
                yield b"", (WITHDRAW_REQUESTED_TOPIC, account, word(self.token)), data

    def _watch(self, committee: bytes, account: bytes) -> None:
        owner = self.owners[account]
        address = vault_address(self.network, committee, account, owner)
        self._addresses[address.locking] = (committee, account, owner)

    def _fee_rate_records(self, rate: int) -> Iterator[Record]:
        self._fee_rates = [*self._fee_rates, rate][-FEE_RATE_BLOCKS:]
        median = sorted(self._fee_rates)[len(self._fee_rates) // 2]
        fee_rate = min(max(median, MIN_RATE), 1000 * self.network.stress_rate)
        yield b"", (FEE_RATE_TOPIC,), fee_rate.to_bytes(32, "big")

    # ---- transactions

    def _apply_transaction(
        self, height: int, time: int, txid: bytes, transaction: Transaction, records: list[Record]
    ) -> set[bytes]:
        """Apply a transaction, and return the accounts whose UTXOs it changed."""
        spent = [
            (utxo, input_.sequence)
            for input_ in transaction.inputs
            if (utxo := self._utxos.pop(input_.outpoint, None)) is not None
        ]
        for utxo, _ in spent:
            del self._utxos_by_account[utxo.account][utxo.coin.outpoint]
        touched = {utxo.account for utxo, _ in spent}
        is_vault_payment = bool(spent) and all(sequence == RBF_SEQUENCE for _, sequence in spent)
        tracks_change = is_vault_payment and transaction.lock_time == PAYMENT_LOCK_TIME
        for utxo, _ in spent if tracks_change else ():
            if utxo.deposited is not None and utxo.deposited in self._deposits:
                immature = self._immature.setdefault(utxo.deposited, Counter())
                immature[utxo.account] += utxo.coin.value
        remark = Remark.of(transaction) if is_vault_payment else None
        receivers = set(touched) if is_vault_payment else set()
        if remark is not None:
            records.append((txid, (LEAF_USED_TOPIC, remark.leaf), b""))  # marks it as executed
            receivers.update({remark.to} - {bytes(32)})  # zeros mean a withdrawal
            records += self._clear_request(touched, remark, txid)
        receiver_addresses = self._addresses_of(receivers)
        for index, output in enumerate(transaction.outputs):
            derivation = receiver_addresses.get(output.locking) or self._addresses.get(
                output.locking
            )
            if derivation is None or (
                not is_vault_payment and output.value < self.network.min_deposit
            ):
                continue
            committee, account, owner = derivation
            coin = VaultUtxo(Outpoint(txid, index), output.value, committee, owner, time)
            counts = tracks_change or committee == self.keys[-1]
            self._add(_AccountUtxo(coin, account, None if is_vault_payment else height, counts))
            if not is_vault_payment:
                self._deposits[height] = self._deposits.get(height, 0) + output.value
                self._depositors.setdefault(height, set()).add(account)
            touched.add(account)
        return touched

    def _addresses_of(self, accounts: set[bytes]) -> dict[bytes, tuple[bytes, bytes, bytes]]:
        """Return every address that a payment of ours may use for these accounts."""
        return {
            vault_address(self.network, committee, account, owner).locking: (
                committee,
                account,
                owner,
            )
            for account in accounts
            for committee in self.keys
            for owner in {NO_EXIT_KEY, self.owners.get(account, NO_EXIT_KEY)}
        }

    def _clear_request(self, payers: set[bytes], remark: Remark, txid: bytes) -> Iterator[Record]:
        """Clear the request that a payment served; a later request stays open."""
        for account in payers:
            request = self._requests.get(account)
            if request is not None and remark.nonce and request.nonce == remark.nonce:
                del self._requests[account]
                data = bytes(64) + request.nonce.to_bytes(32, "big")
                yield txid, (WITHDRAW_REQUESTED_TOPIC, account, word(self.token)), data

    # ---- balances

    def _balance_records(self, height: int, time: int, touched: set[bytes]) -> Iterator[Record]:
        """Yield the records of changed UTXOs and balances."""
        for account in sorted(touched):
            coins = sorted(
                (utxo.coin for utxo in self._utxos_by_account.get(account, {}).values()),
                key=_outpoint,
            )
            yield b"", (COINS_TOPIC, account), b"".join([coin.encode() for coin in coins])
        if touched:
            yield b"", (HELD_TOPIC,), self.total.to_bytes(32, "big")
        to_recompute = set(touched)
        for utxo in self._utxos.values():
            if time - utxo.coin.time < MAX_UTXO_AGE_S:
                break
            to_recompute.add(utxo.account)
        for account in sorted(to_recompute | self._maturing_accounts(height)):
            balance = self._balance(height, time, account)
            if balance != self._balances.get(account, 0):
                self._balances[account] = balance
                yield b"", (BALANCE_TOPIC, account, word(self.token)), balance.to_bytes(32, "big")

    def _maturing_accounts(self, height: int) -> set[bytes]:
        """Return the accounts with maturing deposits, and drop the blocks that have now matured."""
        accounts = set[bytes]().union(*self._depositors.values())
        for deposit_height, total in list(self._deposits.items()):
            if self._matured(height, deposit_height) >= total:
                del self._deposits[deposit_height], self._depositors[deposit_height]
                self._immature.pop(deposit_height, None)
        return accounts

    def _matured(self, height: int, deposited: int) -> int:
        """Return how much of a block's deposits has matured by now."""
        depth = height - deposited + self.depth + 1
        if depth < self.network.credit_from:
            return 0
        return depth * self.network.credit_step(deposited)

    def _balance(self, height: int, time: int, account: bytes) -> int:
        utxos, rate = self._utxos_by_account.get(account, {}).values(), self.network.stress_rate
        worth = 0
        for utxo in utxos:
            if not utxo.counts or time - utxo.coin.time >= MAX_UTXO_AGE_S:
                continue
            value = utxo.coin.value
            total = self._deposits.get(utxo.deposited or 0, 0)
            if utxo.deposited is not None and total:
                value = value * min(total, self._matured(height, utxo.deposited)) // total
            worth += max(0, value - INPUT_VSIZE * rate)
        for at, spent in self._immature.items():
            total = self._deposits[at]
            worth -= (
                spent[account] - spent[account] * min(total, self._matured(height, at)) // total
            )
        return max(0, worth - SPEND_VSIZE * rate)


def _outpoint(coin: VaultUtxo) -> Outpoint:
    return coin.outpoint
