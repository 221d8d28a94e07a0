"""Continue an account's sealed state with its events above the cut.

Keepers settle a debt by a transfer, which changes a balance at once and the debt only when it is
final. The newest balances therefore go with the sealed debts less the transfers since.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.chain.port import Log
from keeper.common.abi import word
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, symbol_text
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import CREDIT_REQUESTED_TOPIC
from keeper.contracts.records.pool import WISHED_TOPIC, logged_request
from keeper.contracts.records.vault import BALANCE_TOPIC, DEPOSITED_TOPIC, WITHDRAW_REQUESTED_TOPIC
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.balances import PAR_E8, payment_discount
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import Refusal, RequestKind, RequestState
from keeper.trader.account.logs import ChainLogs
from keeper.trader.account.newest import Newest
from keeper.trader.account.sealed import SealedState, balance_key
from keeper.trader.connection.reader import find_token
from keeper.trader.connection.session import hex_of

Events = Mapping[ChainId, ChainLogs]


@dataclass
class BalanceChanges:
    """The changes of an account's balances above the cut, apart from its withdrawals.

    Args:
        deposits: one leg for each balance.
        transfers: (transaction, asset) → the tokens that keepers have added or taken.
        falls: each such fall of a balance, as its transaction and a leg of the tokens.
        is_explained: whether events show the cause of every change.
    """

    deposits: list[Leg] = field(default_factory=list)
    transfers: Counter[tuple[bytes, bytes]] = field(default_factory=Counter)
    falls: list[tuple[bytes, Leg]] = field(default_factory=list)
    is_explained: bool = True


def balance_changes(
    chains: Sequence[ChainSpec], newest: Newest, sealed: SealedState, events: Events
) -> BalanceChanges:
    """Return how the sealed balances have become the newest ones."""
    changes = BalanceChanges()
    held = {balance_key(leg): leg.size for leg in newest.legs if leg.kind is LegKind.COLLATERAL}
    for chain in chains:
        is_read = sealed.keeper and chain.id in events and chain.id in sealed.cut
        logs = events[chain.id].since(sealed.cut[chain.id] + 1) if is_read else []
        for vault in newest.vaults[chain.id]:
            for token in chain.tokens:
                key = chain.id, vault, token.asset
                place = vault, (word(token.address),)
                own = [log for log in logs if (log.address, log.topics[2:]) == place]
                balance = Leg(*key, LegKind.COLLATERAL, sealed.balances.get(key, 0))
                _follow(changes, balance, held.get(key, 0), own)
    return changes


def _follow(changes: BalanceChanges, sealed: Leg, newest: int, logs: Sequence[Log]) -> None:
    """Add the changes of one balance. Its `logs` can end before or after the `newest` value."""
    balances = [at for at, log in enumerate(logs) if log.topics[0] == BALANCE_TOPIC]
    matching = [at for at in balances if unsigned(logs[at].data, 0) == newest]
    if matching or newest == sealed.size:
        balances = [at for at in balances if matching and at <= matching[-1]]
    before = sealed.size
    deposited = 0
    for at in balances:
        log = logs[at]
        after = unsigned(logs[at].data, 0)
        neighbours = {
            (other.topics[0], other.position - log.position)
            for other in logs[max(0, at - 1) : at + 2]
            if other.transaction == log.transaction
        }
        if (DEPOSITED_TOPIC, 1) in neighbours:
            deposited += after - before
        elif (WITHDRAW_REQUESTED_TOPIC, -1) not in neighbours:
            changes.transfers[log.transaction, sealed.market] += after - before
            if after < before:
                changes.falls.append((log.transaction, replace(sealed, size=before - after)))
        before = after
    if rest := newest - before:
        changes.is_explained = False
        changes.transfers[sealed.venue, sealed.market] += rest
    if (size := deposited + max(0, rest)) > 0:
        changes.deposits.append(replace(sealed, size=size))


def unsettled(
    newest: Newest,
    sealed: SealedState,
    changes: BalanceChanges,
    results: Mapping[ChainId, int],
    *,
    shows_deposits: bool,
) -> tuple[list[Leg], dict[ChainId, int]]:
    """Return the sealed results and the later `results`, less the transfers since the cut.

    No result changes its sign. A later one can be paid already, because the cut may have advanced.
    Unless the vaults' events show deposits, a rise of a balance is not taken for such a payment.
    """
    values = [
        _settled_value(newest, sealed, asset, amount)
        for (_, asset), amount in changes.transfers.items()
        if sealed.keeper
    ]
    settled = {side: sum(max(0, side * value) for value in values) for side in (1, -1)}

    def unpaid(result: int) -> int:
        side = 1 if result > 0 else -1
        part = min(abs(result), settled[side])
        settled[side] -= part
        return result - side * part

    debts = (leg for leg in sealed.legs if leg.kind is LegKind.PERP and not leg.size)
    legs = [replace(leg, quote=unpaid(leg.quote)) for leg in debts]
    if not (shows_deposits and changes.is_explained):
        settled[1] = 0
    return [leg for leg in legs if leg.quote], {at: unpaid(results[at]) for at in results}


def unfinal_payments(
    sealed: SealedState, changes: BalanceChanges, debts: Sequence[Leg]
) -> tuple[Leg, ...]:
    """Return the tokens paid above the cut, and the parts of the sealed debts that they settled.

    `debts` are the sealed results that remain.
    """
    # A move to a successor vault adds up to 0 in its transaction.
    tokens = [leg for sent, leg in changes.falls if changes.transfers[sent, leg.market] < 0]
    remaining = {leg.key: leg.quote for leg in debts}
    settled = (
        replace(leg, quote=leg.quote - remaining.get(leg.key, 0))
        for leg in sealed.legs
        if leg.quote < 0 and not leg.size
    )
    return (*tokens, *settled) if tokens and changes.is_explained else ()


def _settled_value(newest: Newest, sealed: SealedState, asset: bytes, amount: int) -> int:
    """Return the signed µUSD that a transfer of tokens has settled."""
    terms = sealed.parameters.margin.asset_of.get(asset)
    if terms is None:
        return 0
    price_e8: int = PAR_E8
    share_ppm = PPM
    if asset not in sealed.parameters.clearing.settlement_assets:
        price_e8 = newest.prices.get(asset, 0)
        share_ppm -= payment_discount(terms) if amount < 0 else 0
    divisor: int = 10 ** (terms.decimals + PRICE_DECIMALS - QUOTE_DECIMALS) * PPM
    return amount * price_e8 * share_ppm // divisor


def requests_of(
    chains: Sequence[ChainSpec], newest: Newest, sealed: SealedState, events: Events
) -> tuple[AccountRequest, ...]:
    """Return the sealed requests and the later ones, without those that a contract has ended."""
    requests = {_slot(request): request for request in sealed.requests or ()}
    for chain in chains:
        cut = sealed.cut.get(chain.id, -1)
        first = 0 if sealed.requests is None else cut + 1
        for log in events[chain.id].since(first) if chain.id in events else ():
            for request in _logged(chain, log, is_final=log.block.number <= cut):
                known = requests.get(slot := _slot(request))
                # Keepers judge a request for credit before it is final.
                if not (
                    known and request.kind is RequestKind.CREDIT and known.number >= request.number
                ):
                    requests[slot] = request
    return tuple(
        request
        for request in requests.values()
        if request.amount
        and (
            request.kind is not RequestKind.CREDIT
            or request.number > newest.credit_nonces.get(ChainId(request.chain), 0)
        )
    )


def _slot(request: AccountRequest) -> tuple[object, ...]:
    """Return the place in which a later request replaces this one."""
    if request.kind in (RequestKind.LEND, RequestKind.LEAVE):
        return request.chain, request.number
    return request.chain, request.vault, request.token


def _logged(chain: ChainSpec, log: Log, *, is_final: bool) -> Iterator[AccountRequest]:
    """Yield the request of an event, if it has one. An amount of 0 ends an earlier request."""
    waiting = RequestState.WAITING, None if is_final else Refusal.NOT_FINAL
    if log.topics[0] == WISHED_TOPIC:
        wish = logged_request(log.topics[1], unsigned(log.topics[2], 0), log.data)
        kind = RequestKind.LEAVE if wish.part else RequestKind.LEND
        state = (RequestState.UNKNOWN, None) if is_final else waiting
        yield AccountRequest(
            kind, chain.id, wish.place, wish.part or wish.lend, *state, time=wish.at
        )
    elif log.topics[0] == CREDIT_REQUESTED_TOPIC:
        limit, nonce = unsigned(log.data, 0), unsigned(log.data, 1)
        yield AccountRequest(RequestKind.CREDIT, chain.id, nonce, limit, RequestState.WAITING)
    elif log.topics[0] == WITHDRAW_REQUESTED_TOPIC and (
        token := find_token(chain, hex_of(log.topics[2][12:]))
    ):
        amount, nonce = unsigned(log.data, 0), unsigned(log.data, 2)
        yield AccountRequest(
            RequestKind.WITHDRAW,
            chain.id,
            nonce,
            amount,
            *waiting,
            token=symbol_text(token.asset),
            vault=hex_of(log.address),
        )
