"""Remove from the agreed state what coins under a retired key (stranded coins) cannot pay.

Members sign only for the current and the previous committee's key. Stranded coins would still
secure positions, and decisions that wait for them would hold up a write-off for ever, because a
decision on a Bitcoin-family chain does not expire.

Members sign only the payments of bitcoin.py, which keeps each until it can no longer be mined. A
decision without a payment can therefore end safely, and one with a payment cannot.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from keeper.chain.bitcoin.ledger import COINS_TOPIC
from keeper.chain.index.table import Table
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.contracts.records.vault import balance
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.bitcoin import signable_amount, signing_keys
from keeper.snapshot.decision_fields import payment_of
from keeper.snapshot.decisions import Decision
from keeper.snapshot.outstanding import is_used
from keeper.snapshot.settlement.bitcoin import NAME, least_payout, payments_of


class StrandedCoins:
    """The Bitcoin-family chains at a view's cut. `states` are the parent's states of the rules."""

    def __init__(
        self,
        network: NetworkSpec,
        tables: Mapping[ChainId, Table],
        epoch: int,
        states: Mapping[str, bytes],
    ) -> None:
        self._tables = tables
        self._ledgers = [
            (spec, tables[spec.id], signing_keys(network, tables, epoch, spec, tables[spec.id]))
            for spec in network.chains
            if spec.ledger and spec.id in tables
        ]
        self._key_of_payment = {
            payment.leaf: payment.coins[0].committee
            for payments in payments_of(states.get(NAME, b"")).values()
            for payment in payments
        }

    def unpayable(self, in_flight: Sequence[Decision]) -> tuple[Decision, ...]:
        """Return the decisions that have no payment, and whose payer's coins can make none.

        The coins may also be gone, because fees have used them or their owner has withdrawn alone.
        """
        return tuple(
            decision
            for spec, table, keys in self._ledgers
            for decision in self._unpaid(spec, in_flight)
            if decision.leaf not in self._key_of_payment
            and signable_amount(spec, table, keys, payment_of(decision).account)
            < least_payout(spec, payment_of(decision).amount)
        )

    def corrections(self, in_flight: Sequence[Decision]) -> Iterator[tuple[bytes, Leg]]:
        """Yield each account with the negative collateral that removes its stranded coins.

        What a payment of those coins pays out stays, because it may have been signed in time.
        """
        for spec, table, keys in self._ledgers:
            if keys is None:
                continue
            token, paying = spec.tokens[0], Counter[bytes]()
            for decision in self._unpaid(spec, in_flight):
                key = self._key_of_payment.get(decision.leaf)
                if key is not None and key not in keys:
                    paying[payment_of(decision).account] += payment_of(decision).amount
            for (account,), _ in table.records(spec.vault, COINS_TOPIC):
                kept = signable_amount(spec, table, keys, account) + paying[account]
                if (lost := balance(spec, table, account, token.address) - kept) > 0:
                    yield account, Leg(spec.id, spec.vault, token.asset, LegKind.COLLATERAL, -lost)

    def _unpaid(self, spec: ChainSpec, in_flight: Sequence[Decision]) -> Iterator[Decision]:
        return (
            decision
            for decision in in_flight
            if decision.chain == spec.id
            and decision.kind in ("Release", "Transfer")
            and not is_used(decision, self._tables)
        )
