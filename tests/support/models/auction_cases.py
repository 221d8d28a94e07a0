"""Build one view's inputs for the auction rules, with numbers that are easy to work out by hand.

Every coin costs $100, so a unit of size is worth 1 µUSD. Net exposure requires 10 % of an account
or a pool, and a hedge 1 % of one side. The bonus is 1 % and the target health 1.1, so a liquidation
closes 10 · (1.1 · requirement − equity), and at most half while the health is above 0.5. A bond has
3 wei per µUSD. The builders take dollars. By default, a position is `OWNER`'s, in ETH on chain B.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import product
from typing import Any

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.hashing import keccak, type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.storage.codec import Codec
from keeper.common.units import ChainId, symbol
from keeper.margin.book import Book
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.network import GENERATION_1
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.decisions import AgreedPrice, Context, CutBlock
from keeper.snapshot.reports.facts import Fact, FactKind, Unfinalized
from tests.support.models import clearing as clearing_model
from tests.support.models.clearing import BTC, E8, ETH, USD, USDC, A, B, address, chain_spec

C, SOL = ChainId(31503), symbol("SOL-USD")
CHAINS, MARKETS = (A, B, C), (BTC, ETH, SOL)
NETWORK = replace(clearing_model.NETWORK, chains=tuple(map(chain_spec, CHAINS)))
SIXTH_NETWORK = replace(NETWORK, chains=tuple(chain_spec(chain, 6) for chain in CHAINS))
FIRST_NETWORK = replace(
    NETWORK, chains=tuple(chain_spec(chain, 0) for chain in CHAINS), generation=GENERATION_1
)
ACCOUNTS = tuple(bytes([number]) * 32 for number in range(1, 101))
OWNER = ACCOUNTS[0]
MEMBERS = tuple(bytes([number]) * 20 for number in range(101, 105))
WINNER, RUNNER_UP = MEMBERS[:2]
NOW, VIEW = 30_000, 500
_AWARD_CODEC = Codec[OpenAward](OpenAward)


def usd(dollars: float) -> int:
    """Return µUSD."""
    return round(dollars * USD)


def _round_parameters() -> Parameters:
    base = Parameters.devnet(CHAINS)
    margin = replace(
        base.margin,
        latency=replace(base.margin.latency, k=0),
        underlyings=tuple(  # a chain that takes over a minute requires 2.5 % more
            replace(underlying, jump_ppm=(0, *[25_000] * 5), basis_ppm=10_000)
            for underlying in base.margin.underlyings
        ),
        markets=tuple(
            replace(market, initial_ppm=200_000, maintenance_ppm=100_000, concentration=0)
            for market in base.margin.markets
        ),
        scenarios=((0, 0, 0),) * 16,
        bridge_class_ppm=(0,) * 4,
        leg_cost=0,
    )
    liquidation = replace(
        base.liquidation,
        target_health_ppm=1_100_000,
        full_health_ppm=500_000,
        bonus_ppm=10_000,
        bonus_slope_ppm=0,
    )
    competition = replace(base.competition, bond_per_unit=3)
    return replace(base, margin=margin, liquidation=liquidation, competition=competition)


PARAMETERS = _round_parameters()


def changed(group: str, base: Parameters = PARAMETERS, **fields: Any) -> Parameters:
    """Return the parameters with other values in one group."""
    return replace(base, **{group: replace(getattr(base, group), **fields)})


def changed_chain(chain: ChainId, base: Parameters = PARAMETERS, **fields: Any) -> Parameters:
    """Return the parameters with other values for one chain."""
    chains = (replace(row, **fields) if row.chain == chain else row for row in base.margin.chains)
    return changed("margin", base, chains=tuple(chains))


def perp(value: float, chain: ChainId = B, market: bytes = ETH, gain: float = 0) -> Leg:
    """Return a position, which is short if its value is negative."""
    return Leg(chain, address(chain, "Perps"), market, LegKind.PERP, usd(value), usd(gain - value))


def cash(dollars: float) -> Leg:
    """Return collateral on the hub."""
    return Leg(A, address(A, "Vault"), USDC, LegKind.COLLATERAL, usd(dollars))


def price(dollars: float = 100, market: bytes = ETH, **fields: Any) -> AgreedPrice:
    """Return an agreed price, which is fresh by default."""
    return replace(AgreedPrice(market, round(dollars * E8), stale=False), **fields)


def view_of(
    *legs: Leg,
    others: Mapping[bytes, Iterable[Leg]] | None = None,
    parameters: Parameters = PARAMETERS,
    prices: Iterable[AgreedPrice] = (),
    now: int = NOW,
    cut: int | None = None,
    **fields: Any,
) -> Context:
    """Return a view in which `OWNER` has `legs`. `cut` is the final blocks' time and number."""
    usual = (price(1, USDC), *(price(market=market) for market in MARKETS))
    agreed = {row.market: row for row in (*usual, *prices)}
    marks = Marks(
        {market: row.price_e8 for market, row in agreed.items()},
        {(chain, address(chain, "Perps"), market): 0 for chain, market in product(CHAINS, MARKETS)},
        parameters.margin,
        dict.fromkeys(CHAINS, 0),
    )
    accounts = {
        account: tuple(sorted(held, key=lambda leg: leg.key))
        for account, held in {OWNER: legs, **(others or {})}.items()
        if held
    }
    final = now if cut is None else cut
    context = Context(
        network=NETWORK,
        parameters=parameters,
        block_rates={},
        epoch=1,
        view=VIEW,
        tick=VIEW,
        now_ms=1_000 * now,
        faults=1,
        members=MEMBERS,
        cut={chain: CutBlock(chain, final, bytes(32), bytes(32), final) for chain in CHAINS},
        tables=dict.fromkeys(CHAINS, EMPTY_TABLE),
        prices=agreed,
        legs=accounts,
        engine=Engine(marks),
        book=Book(marks, accounts),
        observed=(),
        attachments={},
        outstanding=(),
    )
    return replace(context, **fields)


def task_of(
    value: float, chain: ChainId = B, market: bytes = ETH, account: bytes = OWNER, **fields: Any
) -> LiquidationTask:
    """Return a task from ten views ago that closes a value for a bonus of 1 %."""
    target, size = Target(chain, account, address(chain, "Perps"), market), usd(value)
    task = LiquidationTask(target.subject, target, VIEW - 10, size, size, size // 100, 0, 0)
    return replace(task, **fields)


def award_of(task: LiquidationTask, start: int = NOW, **fields: Any) -> OpenAward:
    """Return an award as read from a stored state: turns of 10 and 4 s, and 74 s in all."""
    ranks, window = (WINNER, RUNNER_UP), (start, 10, 4, start + 14, start + 74)
    award = OpenAward(task, keccak(task.id), ranks, usd(30), 3 * usd(50), *window)
    return _AWARD_CODEC.decode(_AWARD_CODEC.encode(replace(award, **fields)))


def with_event(
    context: Context, chain: ChainId, event: str, topics: Iterable[bytes], *words: int
) -> Context:
    """Return a view whose cut also shows an event, which is written as `Contract.signature`."""
    contract, signature = event.split(".")
    padded = (type_hash(signature), *(topic.rjust(32, b"\0") for topic in topics))
    log = IndexedLog(address(chain, contract), padded, b"".join(n.to_bytes(32) for n in words))
    return replace(context, tables={**context.tables, chain: context.tables[chain].apply([log])})


def with_bond(context: Context, keeper: bytes, wei: int) -> Context:
    """Return a view in which a keeper has an active bond."""
    return with_event(context, A, "Bonds.Bond(address,uint256,uint256,uint8)", [keeper], wei, 0, 1)


def with_execution(
    context: Context, award: OpenAward, rank: int = 0, size: int = 0, bonus: int = 0, spent: int = 0
) -> Context:
    """Return a view whose cut shows that a rank has executed an award."""
    task, chain = award.task, award.task.target.chain
    context = with_event(context, chain, "Awards.LeafUsed(bytes32)", [award.leaf])
    if rank:
        event = "Awards.NoShow(bytes32,address,uint256)"
        context = with_event(context, chain, event, [task.id, award.ranks[0]], award.lock)
    event = "Awards.Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
    topics = task.id, task.target.account, award.ranks[rank]
    return with_event(context, chain, event, topics, rank, 0, size, bonus, spent)


def reported(leg: Leg) -> Unfinalized:
    """Return the members' report that `OWNER` has this position above the cut."""
    fact = Fact(NOW + 1, ((leg.market, leg.size, leg.quote, leg.funding),))
    return Unfinalized({(FactKind.TRADES, leg.chain, OWNER, b"", b""): fact})
