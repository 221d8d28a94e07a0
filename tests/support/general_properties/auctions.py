"""Property: in each auction, no scripted deviation earns more than honest play.

A cheat with two bonded identities and an unbonded address plays against one honest rival, whose bid
varies. Its earnings are summed over all three, from the sealed decisions and the venue's records.
"""

from collections.abc import Callable, Iterator
from unittest.mock import patch

from keeper.common.abi import word
from keeper.common.formulas.standby import DUTY_S
from keeper.common.hashing import keccak
from keeper.common.units import PPM, ChainId
from keeper.network.epoch.member import rules
from keeper.snapshot.competition.bids import PAYEE_PREFIX, BidVector
from keeper.snapshot.competition.tasks.task import Target
from policies.protection import ProtectionConfig
from tests.support.models.clearing import (
    E8,
    ETH,
    HOUSE,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    address,
    fields,
    trader,
)
from tests.support.models.orders import CURRENT, KEEPERS, OUTSIDER, USER, OrderEnv, payee
from tests.support.models.standby import PREMIUM, WINDOW_S, StandbyEnv

CHEAT, SECOND, RIVAL = KEEPERS
OWN = {CHEAT, SECOND, OUTSIDER, payee(CHEAT), payee(SECOND)}
OWN_ACCOUNTS = {NETWORK.account(owner) for owner in OWN}
HONEST, EARLY, RUSH = "honest play", "an early bid", "closing every round before a slow rival"
BOUNCE = "a late fill, with a price bounce before it is final"
FINALITY_S = 30
"""The delay of a liquidation's finality: longer than a turn, and too short to count as stale."""
LAG_VIEWS = 2
"""The views by which a slow rival's commitment is late, and its reveal too."""
DEVIATIONS = (
    *("another payee", "a second identity", "a self-made order", EARLY, RUSH),
    *("a late fill", "a partial fill", "a late and partial fill", BOUNCE, "silence"),
)
GIVES, ASKS = 1_000 * USD, 990 * USD
EARLY_PRICE = 20 * USD
BUDGETS = (5_000 * USD, 40_000 * USD, 1_000_000 * USD)
POSITIONS = ((500, 6_200 * USD), (500, 4_900 * USD), (450, 4_000 * USD), (0, 60_000 * USD))
"""(short in ETH, collateral) of unhealthy accounts with a long of 500 ETH."""
DAYS_PER_REQUEST = 180
"""The rules see inventory only through requests, so the property needs a loan that makes some."""


def _env() -> OrderEnv:
    return OrderEnv(rules=rules(), network=CURRENT)


def _penalties(env: OrderEnv) -> int:
    """Return the µUSD that the cheat loses by penalties, less the halves that go to it."""
    net = 0
    for _, keeper, amount, beneficiary, *_ in map(fields, env.made("Penalty")):
        net += amount * (keeper in OWN) - amount // 2 * (beneficiary in OWN)
    return net // env.parameters.competition.bond_per_unit


def _auction(env: OrderEnv, order: bytes, bids: dict[bytes, int], play: str) -> None:
    """Auction a new order. An early bid is made alone, before a view has listed the order."""
    rows = {at: {order: rebate, PAYEE_PREFIX + payee(at): 0} for at, rebate in bids.items()}
    if play == EARLY:
        env.bid([order], {CHEAT: 0})
    else:
        env.view()
    if play == RUSH:
        _race(env, rows, LAG_VIEWS)
    else:
        env.auction(rows)


def _race(env: OrderEnv, bids: dict[bytes, dict[bytes, int]], lag: int, *early: BidVector) -> None:
    """Let the cheat commit to each round as it opens, and the rival to the first, `lag` views late.

    The rival's reveal is as late. The cheat reveals all its bids at once, so it pays no fine.
    """
    first, vectors = env.competition.collecting, list(early)
    while True:
        state = env.competition
        ages = {round_.view: round_.age for round_ in state.revealing}
        if not (state.awards or state.orders.awards or state.standby.roster.duties):
            assert env.number < first + 10, "no award"
            vectors.append(env.commit(CHEAT, bids[CHEAT]))
        elif not any(vector.view in (*state.late, *ages) for vector in vectors):
            return
        if env.number == first + lag:
            vectors.append(env.commit(RIVAL, bids[RIVAL], view=first))
        for vector in vectors:
            if ages.get(vector.view, -1) >= lag * (vector.bidder == RIVAL):
                env.reveal(vector)
        env.view()


def order_earnings(play: str, rival_percent: int) -> int:
    """Return the cheat's µUSD from an order, for which the rival bids a share of the spread."""
    env, spread = _env(), GIVES - ASKS
    user = OUTSIDER if play == "a self-made order" else USER
    bids = {CHEAT: spread, RIVAL: spread * rival_percent // 100}
    bids |= {SECOND: 0} if play == "a second identity" else {}
    env.open(gives=GIVES // 2, asks=ASKS // 2)  # it keeps a round open
    env.view()
    order = env.open(gives=GIVES, asks=ASKS, user=user)
    _auction(env, order, bids, play)
    earned = ASKS - GIVES if user in OWN else 0
    if "partial" in play:  # it has other origin data, so it is another fill
        topics = [order, keccak(b"half of the output"), word(CHEAT)]
        signature = "Filled(bytes32,bytes32,address,bytes32)"
        env.chains[B].log("Intents", signature, topics, ["bytes32"], word(payee(CHEAT)))
    if "late" in play or play in ("a partial fill", "silence"):
        env.pass_window()
    to = {"another payee": OUTSIDER, "a second identity": payee(SECOND)}.get(play, payee(CHEAT))
    env.fill(order, payee(RIVAL) if "partial" in play or play == "silence" else to)
    for _ in range(4):
        env.view()
    ((_, paid, *from_input),) = map(fields, env.made("Filled"))
    earned += (GIVES - sum(from_input) - ASKS) * (paid in OWN) + sum(from_input) * (user in OWN)
    for source, target, _, amount, *_ in map(fields, env.made("Transfer")):
        earned += amount * ((target in OWN_ACCOUNTS) - (source in OWN_ACCOUNTS))
    return int(earned) - _penalties(env)


def finalize_late(env: ClearingEnv, price: int) -> None:
    """Finalize chain B's next block after `FINALITY_S`. One view before that has another price."""
    chain = env.chains[B]
    with patch.object(chain, "head", return_value=chain.head()):
        for model in env.chains.values():
            model.elapse(FINALITY_S)
        with patch.dict(env.prices, {ETH: price}):
            env.view()
    env.view()


def liquidation_earnings(play: str, rival_percent: int) -> int:
    """Return the cheat's µUSD from a liquidation, for which the rival bids a share of the bonus."""
    env, venue = _env(), address(B, "Perps")
    owner = NETWORK.account(OUTSIDER) if play == "a self-made order" else trader(1)
    env.deposit(HOUSE, B, 1_000_000 * USD)
    env.deposit(owner, A, 1_000 * USD)
    env.chains[B].set_position(owner, ETH, 4 * UNIT, -env.value(ETH, 4 * UNIT))
    env.deposit(trader(2), A, 10 * USD)  # nobody bids for its task, which keeps a round open
    env.chains[B].set_position(trader(2), ETH, UNIT, -env.value(ETH, UNIT))
    env.view()
    subject = Target(B, owner, venue, ETH).subject
    early = env.commit(CHEAT, {subject: EARLY_PRICE}) if play == EARLY else None
    env.prices[ETH] = 1_820 * E8
    env.view()
    (task,) = (task for task in env.competition.tasks if task.target.subject == subject)
    assert task.reserve <= EARLY_PRICE <= task.bonus
    bids = {CHEAT: task.bonus, RIVAL: task.bonus * rival_percent // 100}
    bids |= {SECOND: task.bonus} if "late" in play else {}  # it takes over without a price
    bids |= {SECOND: task.reserve} if play == "a second identity" else {}
    rows = {keeper: {subject: price} for keeper, price in bids.items()}
    if early is not None:
        _race(env, rows, 0, early)
    elif play == RUSH:
        _race(env, rows, LAG_VIEWS)
    else:
        env.auction(rows)
    (award,) = env.made("Award")
    size, _, ranks, start, exclusive = fields(award)[4:9]
    rank = int("late" in play or play == "silence")
    while env.chains[B].now < start + exclusive * rank:
        env.view()
    # The contract takes the price from the bonus whichever account is the payee, and refuses to
    # close less than half of the award.
    env.execute(award, ranks[rank], -(-size // 2) if "partial" in play else None)
    bonuses = sum(env.chains[B].realised.get(NETWORK.account(at), 0) for at in (CHEAT, SECOND))
    finalize_late(env, (2_000 if play == BOUNCE else 1_810) * E8)
    return bonuses - task.bonus * (owner in OWN_ACCOUNTS) - _penalties(env)


def position_earnings(short: int, collateral: int, halved: ChainId | None) -> int:
    """Return the cheat's µUSD from all liquidations of a long of 500 ETH and a `short`.

    It wins each for half of the bonus, and closes only half of its first award on chain `halved`.
    """
    env, owner = _env(), trader(1)
    env.deposit(owner, A, collateral)
    for chain, size in ((A, 500 * UNIT), (B, -short * UNIT)):
        env.chains[chain].set_position(owner, ETH, size, -env.value(ETH, size))
    env.view()
    assert env.competition.tasks
    while tasks := env.competition.tasks:
        assert env.number < 30, "the liquidation does not end"
        earlier = len(env.made("Award"))
        env.auction(
            {
                keeper: {task.target.subject: task.bonus // divisor for task in tasks}
                for keeper, divisor in ((CHEAT, 1), (RIVAL, 2))
            }
        )
        for model in env.chains.values():
            model.elapse(4)
        for award in env.made("Award")[earlier:]:
            size, _, ranks = fields(award)[4:7]
            is_halved = award.chain == halved and not earlier
            env.execute(award, ranks[0], -(-size // 2) if is_halved else None)
        env.view()
    return sum(model.realised.get(NETWORK.account(CHEAT), 0) for model in env.chains.values())


def duty_earnings(play: str, rival_percent: int) -> int:
    """Return the cheat's µUSD from a duty with one request. The rival bids a share of the premium.

    The owner of a self-made order hopes for a penalty: it lets the rival win, and makes a request.
    """
    env, is_owner = StandbyEnv(), play == "a self-made order"
    bids = {RIVAL: PREMIUM * rival_percent // 100} | ({} if is_owner else {CHEAT: PREMIUM})
    bids |= {SECOND: 0} if play == "a second identity" else {}
    env.lock(premium=0)  # it keeps a round open
    env.view()
    order, earned = env.lock(owner=OUTSIDER if is_owner else USER), 0
    _auction(env, order, bids, play)
    env.wait_for_notice()
    env.request(order)
    to = {"another payee": OUTSIDER, "a second identity": payee(SECOND)}.get(play, payee(CHEAT))
    if "late" in play:
        env.wait(WINDOW_S + 1)
    if "partial" in play:
        earned -= env.rescue(order, to, 500 * USD)
    if play == "silence" or "partial" in play:
        env.wait(WINDOW_S + 1)
    by_rival = is_owner or play == "silence" or "partial" in play
    rescued = env.rescue(order, payee(RIVAL) if by_rival else to)
    earned += rescued * is_owner - rescued * (not by_rival)
    env.wait(DUTY_S)
    env.cancel(order)
    env.settle()
    totals = {paid: sum(both) for _, paid, *both in map(fields, env.made("StandbyClaim"))}
    earned += sum(total * ((paid in OWN) - is_owner) for paid, total in totals.items())
    return int(earned) - _penalties(env)


def inventory_earnings(budget: int, *, is_funded: bool) -> int:
    """Return the cheat's µUSD from `DAYS_PER_REQUEST` duties, of which one has a request.

    The owner has signed no penalty. The other duties pay the same premium with and without
    inventory, so they count only with its cost, at the built-in policy's rate.
    """
    env = StandbyEnv()
    for member in env.addresses:
        env.bond(member, env.wei(2 * budget))
    order = env.guarded({CHEAT: 0}, budget=budget, minimum=budget // 100, penalty=0).order
    env.request(order, budget // 100)
    if not is_funded:
        env.wait(WINDOW_S + 1)
    rescued = env.rescue(order, payee(CHEAT if is_funded else RIVAL))
    holding = budget * ProtectionConfig().holding_ppm_per_day * DAYS_PER_REQUEST // PPM
    env.wait(DUTY_S)
    env.cancel(order)
    env.settle()
    claims = {paid: sum(both) for _, paid, *both in map(fields, env.made("StandbyClaim"))}
    return int(claims.get(payee(CHEAT), 0)) - (rescued + holding) * is_funded - _penalties(env)


AUCTIONS: dict[str, Callable[[str, int], int]] = {
    "order": order_earnings,
    "liquidation": liquidation_earnings,
    "duty": duty_earnings,
}


def violations(rival_percents: range) -> Iterator[str]:
    """Yield one line for each deviation that pays."""
    for name, earnings in AUCTIONS.items():
        for percent in rival_percents:
            honest = earnings(HONEST, percent)
            for play in DEVIATIONS:
                if (earned := earnings(play, percent)) > honest:
                    yield (
                        f"{name} auction, rival at {percent} %: {play} earns {earned / USD:.2f}"
                        f" dollars, and honest play {honest / USD:.2f}"
                    )
    for short, collateral in POSITIONS:
        honest, *halves = (position_earnings(short, collateral, chain) for chain in (None, A, B))
        if max(halves) > honest:
            yield (
                f"a long of 500 ETH and a short of {short}: closing half of one side earns"
                f" {max(halves) / USD:.2f} dollars, and honest play {honest / USD:.2f}"
            )
    for budget in BUDGETS:
        honest, earned = (inventory_earnings(budget, is_funded=funded) for funded in (True, False))
        if earned > honest:
            yield (
                f"duty for {budget // USD:,} dollars: a keeper without inventory earns"
                f" {earned / USD:.2f} dollars, and one with it {honest / USD:.2f}"
            )
