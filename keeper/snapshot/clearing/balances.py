"""The vault balances that an account can pay with, their order, and their value.

    settlement assets at par ─▶ other assets at the agreed price, less their haircut
    the venue's own chain    ─▶ other chains

Amounts paid are rounded up and their values down, so rounding is against the payer. A winner is
paid at the price without haircut, so the haircut that a loser paid stays with the liquidity pool.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ceil_div
from keeper.contracts.records.vault import balance
from keeper.snapshot.bitcoin import least_payment
from keeper.snapshot.clearing.outstanding import Holding, reserved_fee
from keeper.snapshot.decisions import Context

PAR_E8 = 10**PRICE_DECIMALS


@dataclass(frozen=True, slots=True)
class VaultBalance:
    """Tokens of one account in one vault that nothing has taken yet.

    Args:
        chain, vault, account, token: where and whose.
        rank: order of the asset: settlement assets first, then by haircut.
        amount: in the token's smallest unit.
        divisor: amount · price / divisor is µUSD.
        price_e8: 10**-8 USD; par for a settlement asset.
        haircut_ppm: taken off when a loser pays.
        least: amount below which a payment is not worth its fee.
        fee: amount held back for the network fee of each payment.
    """

    chain: ChainId
    vault: bytes
    account: bytes
    token: bytes
    rank: int
    amount: int
    divisor: int
    price_e8: int
    haircut_ppm: int
    least: int = 0
    fee: int = 0


class VaultBalances:
    """The vault balances that are left as a view spends them; each account is read on demand.

    Invariants: an amount never falls below zero; iteration order is a pure function of the content.
    """

    def __init__(self, find: Callable[[bytes], Iterable[VaultBalance]]) -> None:
        self._left: dict[Holding, int] = {}
        self._purses: dict[bytes, list[VaultBalance]] = {}
        self._find = find

    def _of(self, account: bytes) -> list[VaultBalance]:
        if account not in self._purses:
            found = self._purses[account] = list(self._find(account))
            self._left |= {(p.chain, p.vault, p.account, p.token): p.amount for p in found}
        return self._purses[account]

    def of(
        self, account: bytes, home: ChainId, receiver: bytes | None = None
    ) -> list[VaultBalance]:
        """Return what an account can still pay with, best first.

        Args:
            account: the payer.
            home: chain of the venue, preferred.
            receiver: the payee; chains where it already has a balance are preferred.
        """
        liked = {purse.chain for purse in self._of(receiver)} if receiver else set[ChainId]()
        found = []
        for purse in self._of(account):
            left = self._left[purse.chain, purse.vault, purse.account, purse.token]
            if left:
                found.append(replace(purse, amount=left))
        found.sort(
            key=lambda p: (p.rank, p.chain not in liked, p.chain != home, p.chain, p.token, p.vault)
        )
        return found

    def take(self, purse: VaultBalance, amount: int) -> None:
        """Take an amount out."""
        key = (purse.chain, purse.vault, purse.account, purse.token)
        assert amount <= self._left[key], "a purse paid more than it holds"
        self._left[key] = max(0, self._left[key] - amount - purse.fee)


def min_transfer(context: Context, chain: ChainId) -> int:
    """Return the smallest transfer that members deliver to a chain's vault, µUSD."""
    if context.rule_set < 2:
        return 0
    own = context.parameters.margin.chain_of.get(chain)
    return max(context.parameters.clearing.transfer_minimum, own.transfer_minimum if own else 0)


def available(context: Context, taken: Mapping[Holding, int]) -> VaultBalances:
    """Return every account's balances; assets without a fresh price cannot pay."""
    clearing, assets = context.parameters.clearing, context.parameters.margin.asset_of
    order = {asset: rank for rank, asset in enumerate(clearing.settlement_assets)}

    def find(account: bytes) -> Iterator[VaultBalance]:
        for spec, records in context.seen_vaults():
            for token in spec.tokens:
                place = (spec.id, spec.vault, account, token.address)
                left = balance(spec, records, account, token.address) - taken.get(place, 0)
                if left <= 0:
                    continue
                divisor = 10 ** (token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
                rank, price, haircut = order.get(token.asset, -1), PAR_E8, 0
                if rank < 0:
                    mark, asset = context.prices.get(token.asset), assets.get(token.asset)
                    if mark is None or asset is None or mark.stale or mark.price_e8 <= 0:
                        continue
                    rank = len(order) + asset.haircut_ppm
                    price, haircut = mark.price_e8, asset.haircut_ppm
                least = max(least_payment(spec), min_transfer(context, spec.id) * divisor // price)
                fee = reserved_fee(context, spec.id)
                yield VaultBalance(*place, rank, left, divisor, price, haircut, least, fee)

    return VaultBalances(find)


def paying_value(purse: VaultBalance) -> int:
    """Return the value of a whole balance to a winner, µUSD, rounded down."""
    return purse.amount * purse.price_e8 // purse.divisor


def paying_amount(purse: VaultBalance, value: int, *, to_owner: bool = False) -> tuple[int, int]:
    """Return (tokens, µUSD they clear) to pay at most `value` from a purse.

    Args:
        purse: what pays.
        value: µUSD to clear.
        to_owner: a profit is paid out: no haircut, and tokens are rounded down.
    """
    price, unit = purse.price_e8, purse.divisor
    if not to_owner:
        price, unit = price * (PPM - purse.haircut_ppm), unit * PPM
    if price <= 0:
        return 0, 0
    if to_owner:
        amount = min(purse.amount, value * unit // price)
        cleared = min(value, ceil_div(amount * price, unit))
    else:
        amount = ceil_div(value * unit, price)
        cleared = value
        if amount > purse.amount:
            amount, cleared = purse.amount, purse.amount * price // unit
    return (amount, cleared) if amount >= purse.least else (0, 0)
