"""Divide the balances of the reward accounts among the keepers.

Each balance is divided in its own token, so a wrong price moves no reward from one keeper to
another. A price only decides whether a share is worth a transfer, and converts gas refunds.

    a balance of the protocol account ─▶ 1. gas refunds  2. a reserve for later ones  3. members

The payout rule and `keeper wallet balances` both use this. Shares are rounded down.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from keeper.common.formulas.rewards import pool_shares
from keeper.common.storage.codec import BigInt
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ceil_div
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.bitcoin import fee_reserve, min_payment
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.snapshot.clearing.outstanding import Holding
from keeper.snapshot.decisions import AgreedPrice

REWARD_POOLS = SystemAccount.COMMITTEE, SystemAccount.CONSISTENCY, SystemAccount.PROTOCOL


@dataclass(frozen=True, slots=True, order=True)
class RewardShare:
    """A keeper's tokens from one balance. `refund` is the µUSD of gas that they repay."""

    chain: ChainId
    vault: bytes
    account: bytes
    token: bytes
    keeper: bytes
    amount: BigInt
    refund: BigInt = 0

    @property
    def holding(self) -> Holding:
        """The balance that pays."""
        return self.chain, self.vault, self.account, self.token


@dataclass(frozen=True, slots=True)
class Entitlements:
    """The weights and debts by which a payout divides the reward accounts.

    Args:
        views: member → its weight in the committee account and in the protocol account's surplus.
        reliability: keeper → its weight in the consistency account.
        refunds: keeper → µUSD of gas that it is owed.
        reserve: µUSD that the protocol account keeps for later refunds.
    """

    views: Mapping[bytes, int]
    reliability: Mapping[bytes, int]
    refunds: Mapping[bytes, int]
    reserve: int


@dataclass(frozen=True, slots=True)
class _PricedBalance:
    """A balance with a price. `minimum` and `fee` are the tokens that one transfer needs."""

    holding: Holding
    amount: int
    price_e8: int
    divisor: int
    has_sound_price: bool
    minimum: int
    fee: int

    def value(self, amount: int) -> int:
        """Return the µUSD of some tokens, rounded up so that they repay a refund in full."""
        return ceil_div(amount * self.price_e8, self.divisor)

    def tokens(self, value: int) -> int:
        """Return the tokens for some µUSD, rounded down."""
        return value * self.divisor // self.price_e8

    def shares(
        self, amounts: Mapping[bytes, int], refunds: Mapping[bytes, int]
    ) -> Iterator[RewardShare]:
        """Yield the amounts that are worth a transfer, each less its fee."""
        for keeper, amount in sorted(amounts.items()):
            if (paid := amount - self.fee) >= self.minimum:
                refund = min(refunds.get(keeper, 0), self.value(paid))
                yield RewardShare(*self.holding, keeper, paid, refund)


@dataclass(frozen=True, slots=True)
class RewardFunds:
    """The reward accounts' tokens that no transfer in flight takes, and what values them."""

    network: NetworkSpec
    parameters: Parameters
    prices: Mapping[bytes, AgreedPrice]
    free: Mapping[Holding, int]

    def divide(self, earnings: Entitlements) -> Iterator[RewardShare]:
        """Yield the shares of one payout."""
        for pool, weights in (
            (SystemAccount.COMMITTEE, earnings.views),
            (SystemAccount.CONSISTENCY, earnings.reliability),
        ):
            for source in self._sources(pool):
                yield from source.shares(pool_shares(source.amount, weights), {})
        owed, reserve = Counter(earnings.refunds), earnings.reserve
        for source in self._sources(SystemAccount.PROTOCOL):
            if not source.has_sound_price:
                continue
            refunds = min(source.amount, source.tokens(owed.total()))
            kept = min(source.amount - refunds, source.tokens(reserve))
            reserve -= source.value(kept)
            amounts = Counter(pool_shares(refunds, owed))
            amounts.update(pool_shares(source.amount - refunds - kept, earnings.views))
            for share in source.shares(amounts, owed):
                owed[share.keeper] -= share.refund
                yield share

    def _sources(self, pool: SystemAccount) -> list[_PricedBalance]:
        """Return an account's balances: the lowest minimum first, and then settlement assets."""
        clearing, account = self.parameters.clearing, system_account(self.network, pool)
        sources: dict[tuple[bool, int, bool, Holding], _PricedBalance] = {}
        for holding, amount in self.free.items():
            chain, _, owner, address = holding
            if owner != account or amount <= 0:
                continue
            spec, costs = self.network.chain(chain), self.parameters.margin.chain_of.get(chain)
            token = next(token for token in spec.tokens if token.address == address)
            price, is_par = self.prices.get(token.asset), token.asset in clearing.settlement_assets
            if is_par:
                price = AgreedPrice(token.asset, PAR_E8, stale=False)
            if price is None or price.price_e8 <= 0:
                continue
            divisor = 10 ** (token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
            least = max(1, clearing.transfer_minimum, costs.transfer_minimum if costs else 0)
            sources[bool(spec.ledger), least, not is_par, holding] = _PricedBalance(
                holding,
                amount,
                price.price_e8,
                divisor,
                has_sound_price=not (price.stale or price.in_doubt),
                minimum=max(min_payment(spec), ceil_div(least * divisor, price.price_e8)),
                fee=fee_reserve(spec),
            )
        return [sources[rank] for rank in sorted(sources)]
