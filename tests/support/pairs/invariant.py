"""The one invariant of the checker: no dollar of an account is committed twice.

      what has left the owner's wallet, and is not on its way back
    + its realised and open results
    − its rebates and its loans to pools
    ≥ what the venues still let it lose

A forged deposit and a write-off add nothing to the left side, so neither hides a violation. The
amounts come from the chains' heads. Only loans come from the agreed state, because no chain records
pool shares. Amounts are µUSD.
"""

from keeper.contracts.records.events import unsigned
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.perps import PROMISED_TOPIC
from keeper.contracts.records.pool import SHARES_PER_UUSD, Lender, PoolShares
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.contracts.records.vault import queued_leaves
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN
from tests.support.campaign.economy import HUB
from tests.support.contracts import ETHER, USD
from tests.support.pairs.network import COIN_USD, DOLLAR, VENUES, WALLET_USD, WETH, PairNetwork
from tests.support.pairs.rebates import user_of
from tests.support.pairs.worlds import Start

TOLERANCE = 25 * USD
"""For funding, and for the change in the value of a loan."""


def shortfall(net: PairNetwork, who: str) -> int:
    """Return by how much the right side exceeds the left side."""
    paid_in = (WALLET_USD + net.world.coins_usd) * USD
    paid_in -= outside(net, who, DOLLAR) + withdrawn_coins(net, who)
    if net.world.weth_usd:
        paid_in += WALLET_USD * USD - outside(net, who, WETH)
    committed = sum(lent(net, at, who) + _largest_loss(net, at, who) for at in VENUES)
    missing = committed + rebated(net, who) - paid_in
    return missing - _hedged_margin(net, who) if missing > 0 else missing


def _hedged_margin(net: PairNetwork, who: str) -> int:
    """Return the smaller margin of a long and a short position, unless a credit can change one.

    No price move makes both lose. The larger margin stays, because the owner can close the other.
    """
    account = net.id(who)
    first, second = (net.position(at, who) for at in VENUES)
    if first * second >= 0:
        return 0
    margins = []
    for at in VENUES:
        limit, _, expiry, _ = net.read(at, "credit", account)
        if limit and expiry >= net.now:
            return 0
        margin, _ = net.exposure(at, account)
        margins.append(max(0, margin - net.fall_losses[at, who]))
    return int(min(margins))


def outside(net: PairNetwork, who: str, token: str) -> int:
    """Return the value of a token in an owner's wallet, and in its queued withdrawals."""
    amount = net.hub.call(token, "balanceOf", net.hub.actor(who)).value
    if token == WETH:
        return int(amount * net.price * USD / ETHER)
    return int(amount + sum(queued_withdrawals(net, who).values()))


def queued_withdrawals(net: PairNetwork, who: str) -> dict[bytes, int]:
    """Return leaf → amount of an owner's withdrawals in the vault's queue."""
    queued = queued_leaves(net.chains[HUB].table, net.hub.at[net.vault])
    account = net.id(who)
    return {
        leaf: amount
        for leaf, (payer, _, amount) in queued.items()
        if payer == account and not any(_receiving_account(net, leaf))
    }


def _receiving_account(net: PairNetwork, leaf: bytes) -> bytes:
    _, _, receiver, *_ = net.hub.call(net.vault, "queued", leaf).value
    return bytes(receiver)


def withdrawn_coins(net: PairNetwork, who: str) -> int:
    """Return the value of an owner's mined withdrawals on the Bitcoin-family chain."""
    return net.coins.withdrawn[net.id(who)] * COIN_USD * USD // UNITS_PER_COIN if net.coins else 0


def rebated(net: PairNetwork, who: str) -> int:
    """Return the rebates that an owner has paid."""
    return net.balance(HUB, net.id(user_of(who))) if net.world.start is Start.ORDERS else 0


def lent(net: PairNetwork, at: int, who: str) -> int:
    """Return an owner's loans that a pool has accepted, with shares at their first price."""
    pools = decode(net.snapshot.state.rules[LEDGER_STATE]).pool_shares
    pool = pools.get(net.chains[at].spec.id, PoolShares())
    account = net.id(who)
    shares = pool.lenders.get(account, Lender(0)).shares
    return pool.unpriced_deposits(account) + shares // SHARES_PER_UUSD


def _largest_loss(net: PairNetwork, at: int, who: str) -> int:
    """Return an account's net loss at a venue, plus what its credit or its margin can add."""
    account = net.id(who)
    limit, nonce, expiry, _ = net.read(at, "credit", account)
    if not nonce:
        return 0
    margin, open_result = net.exposure(at, account)
    chain = net.chains[at]
    margin += unsigned(chain.table.get(chain.env.at["Perps"], PROMISED_TOPIC, account) or b"", 0)
    margin -= net.fall_losses[at, who]  # a margin exists to be used by such a move
    credit_left = 0
    if limit and expiry >= net.now:
        unseen_loss = net.read(at, "lost", account) - net.read(at, "seen_loss", account)
        credit_left = limit - unseen_loss + open_result
    return int(max(0, margin, credit_left) - open_result - net.read(at, "realised", account))
