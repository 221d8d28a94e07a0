"""A pool of Aave v3, or of a fork, as a policy meets it.

    Reader ─▶ Book ─▶ a task for everybody ill: the largest debt that can be repaid now ─▶ view
    steps ─▶ one call of `Close`, paid from a loan; without it: liquidationCall, then the sale
    collateral that is all lent out ─▶ its aTokens, if the operator allows it (`deferred_sales.py`)

Health is the pool's own number. The policy picks the collateral, by each borrower's own terms.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from dataclasses import replace

from keeper.chain.port import BlockRef, Chain, Header, Log, Receipt
from keeper.common.legs import LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM, symbol_text
from keeper.contracts.port import Call
from keeper.transactions.profit import NATIVE, Coin, Price
from keeper.venues import close_contract
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.deferred_sales import DeferredSales
from keeper.venues.aave_v3.pool_state import Borrower, PoolReader, PoolState
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.aave_v3.rules import LEAST_LEFT, most_value
from keeper.venues.collateral_sales import Sales
from keeper.venues.port import (
    WATCH_PPM,
    Near,
    OpenTasks,
    Whole,
    account_of,
    counted,
    named,
    seed_of,
    user_of,
)
from policies import api
from policies.api import Account, MarketView, Task, Term, Wide

GAS = {True: 470_000, False: 410_000}
"""Whether in one call ─▶ gas of a liquidation with its sale, as measured."""
SWAP_SECONDS = 600
ENDLESS = 2**120
MARGIN_PPM = 2_000
"""What is asked for beyond a whole debt: interest until the call is mined. The pool takes less."""


class AaveVenue:
    """A pool of Aave v3.

    Args:
        chain: where it is.
        market: the pool, with its reserves.
        sales: sells what was seized; None keeps it.
        keeper: address that pays and is paid.
        coin: asset whose price is the native coin's.
        morpho: Morpho Blue, whose loans are free, or empty.
        shares_ppm: least bonus for which aTokens are taken; None takes none.
    """

    def __init__(
        self,
        chain: Chain,
        market: aave_v3.AaveDeployment,
        sales: Sales | None,
        keeper: bytes,
        coin: bytes,
        morpho: bytes = b"",
        shares_ppm: int | None = None,
    ) -> None:
        self.chain, self._market, self._sales = chain, market, sales
        self._keeper, self._coin, self._morpho = keeper, coin, morpho
        self._later = DeferredSales(chain, sales, shares_ppm)
        self._reader = PoolReader(chain, keeper, coin, sales, morpho)
        self._tasks = OpenTasks(market.pool)
        self._book: PoolState | None = None
        self._head: Header | None = None
        self.shadow, self.lacks = False, ""
        self.refused = ""
        self.near: tuple[Near, ...] = ()

    @property
    def addresses(self) -> tuple[bytes, ...]:
        """The pool."""
        return (self._market.pool,)

    @property
    def topics(self) -> tuple[bytes, ...]:
        """Whoever owes has borrowed."""
        return (aave_v3.BORROW,)

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return who borrowed."""
        return frozenset(aave_v3.borrowers(logs))

    @property
    def _known(self) -> PoolState:
        """What the last view read.

        Raises:
            ValueError: there was none.
        """
        if self._book is None:
            raise ValueError("this venue has not been looked at yet")
        return self._book

    @property
    def allowances(self) -> tuple[tuple[bytes, bytes, int], ...]:
        """Own funds for the pool, and near collateral for the router.

        `Close` needs neither, but where aTokens are taken.
        """
        book = self._known
        needed, people = self._later.allowances(book), list(book.near.values())
        whole = self._is_whole(book)
        if whole:
            people = [who for who in people if who.is_ill and self._later.takes(book, who)]
        for reserve in book.market.reserves:
            if any(who.size(LegKind.DEBT, reserve.asset) for who in people):
                needed.append((reserve.token, book.market.pool, book.funds[reserve.asset]))
            if self._sales is not None and not whole:
                held = [who.size(LegKind.COLLATERAL, reserve.asset) for who in people]
                needed.append((reserve.token, self._sales.dex.router, max(held, default=0)))
        return tuple(one for one in needed if one[2])

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """Prices of the reserves' tokens and of gas."""
        book, chain = self._known, self._market.chain
        found: dict[Coin, Price] = {
            (chain, token): Price(book.prices[reserve.asset], reserve.decimals)
            for reserve in book.market.reserves
            for token in (reserve.token, reserve.share)
            if book.prices[reserve.asset]
        }
        found[chain, NATIVE] = Price(book.gas.coin_price, 18)
        return found

    # the view

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return users below a health of 1.2 with their tasks, own funds and the pools' depth."""
        book = self._book = await self._reader.read(self._market, users, head)
        self._head = head
        for user, one in book.standings.items():
            if one.health_ppm >= PPM:
                self._tasks.close(user)
        self.near = tuple(
            Near(one.health_ppm, user, one.owed // 100)
            for user, one in book.standings.items()
            if one.health_ppm < WATCH_PPM
        )
        shown = self._shown(book, head)
        if book.unlisted:
            await self._relist()
        await self._later.prepare(book, head.ref)
        return shown

    async def foresee(self, prices: Mapping[bytes, int]) -> "tuple[AaveVenue, MarketView] | None":
        """Return this venue, and a view of it, as if some prices were others already.

        The view shows only who falls ill by them; None where nobody does. All but the depth is what
        the last view read.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: there was no view yet, or a price cannot be that of its reserve.
        """
        known, head = self._known, self._head
        assert head is not None, "a book has its block"
        ahead = copy(self)
        ahead._tasks = OpenTasks(self._market.pool + b"ahead")
        ahead._book = book = await self._reader.ahead(known, prices, head.ref)
        return (ahead, ahead._shown(book, head)) if book.near else None

    def _shown(self, book: PoolState, head: Header) -> MarketView:
        """Return a book as a policy sees it, with a task for everybody ill."""
        tasks, refused = [], []
        for who in book.near.values():
            if not who.is_ill:
                continue
            debt = self._debt_of(book, who)
            if debt:
                tasks.append(self._task(book, who, book.market.reserve(debt), head.ref))
            else:
                refused.append(f"0x{who.user.hex()}: {self._why_not(book, who)}")
        self.lacks = close_contract.MISSING if tasks and self.shadow and not book.helper else ""
        self.refused = "; ".join(refused[:3])
        return MarketView(
            head.ref.number,
            head.timestamp * 1000,
            seed_of(head.ref),
            tuple(_row(who) for who in book.near.values()),
            tuple(
                api.Price(reserve.asset, book.prices[reserve.asset], reserve.decimals, 0)
                for reserve in book.market.reserves
            ),
            book.depth,
            (book.gas,),
            tuple(
                api.Holding(book.market.chain, asset, Wide(amount))
                for asset, amount in book.funds.items()
            ),
            tuple(tasks),
            heads=((book.market.chain, head.ref.number),),
        )

    async def _relist(self) -> None:
        """Read which reserves there are: somebody owes one that was listed since."""
        names = [(reserve.asset, reserve.token) for reserve in self._market.reserves]
        self._market = await read_reserves(self.chain, self._market, names)

    def _is_whole(self, book: PoolState) -> bool:
        """Return whether acts are one call here: a shadow has it where anything is lent."""
        if self._sales is None or not (book.helper or self.shadow):
            return False
        lends = any(one.lends for one in book.market.reserves)
        return book.helper or lends or any(book.free.values())

    def _borrows(self, book: PoolState, who: Borrower) -> bool:
        """Return whether what is repaid for somebody is lent, and own funds are not touched."""
        return self._is_whole(book) and not self._later.takes(book, who)

    def _takes_share(self, book: PoolState, who: Borrower) -> bool:
        """Return whether somebody is liquidated for aTokens: no call sells them at once."""
        return self._is_whole(book) and self._later.takes(book, who)

    def _loan(
        self, book: PoolState, who: Borrower, one: aave_v3.AaveReserve, amount: int
    ) -> tuple[int, int]:
        """Return what can be lent within a transaction and what that costs, in ppm.

        Morpho lends for nothing what it has; beyond that the pool lends.
        """
        if not self._borrows(book, who):
            return 0, 0
        if book.free.get(one.asset, 0) > amount * (PPM + MARGIN_PPM) // PPM:
            return book.free[one.asset], 0
        return (one.cash, book.premium_ppm) if one.lends else (0, 0)

    def _debt_of(self, book: PoolState, who: Borrower) -> bytes:
        """Return the debt of which most can be repaid now, or nothing."""
        best, chosen = 0, b""
        for leg in who.legs:
            one = book.market.reserve(leg.market)
            if leg.kind is LegKind.DEBT and not one.shut:
                lent, _ = self._loan(book, who, one, leg.size)
                can = min(leg.size, lent if self._borrows(book, who) else book.funds[leg.market])
                if book.worth(leg.market, can) > best:
                    best, chosen = book.worth(leg.market, can), leg.market
        return chosen

    def _why_not(self, book: PoolState, who: Borrower) -> str:
        """Return why none of somebody's debts can be repaid."""
        debts = [book.market.reserve(leg.market) for leg in who.legs if leg.kind is LegKind.DEBT]
        missing = "cannot be lent" if self._borrows(book, who) else "is not among own funds"
        reasons = [f"{symbol_text(debt.asset)} {debt.shut or missing}" for debt in debts]
        return ", ".join(reasons) or "owes a reserve that is not known yet"

    def _task(
        self, book: PoolState, who: Borrower, debt: aave_v3.AaveReserve, at: BlockRef
    ) -> Task:
        market, owed = book.market, who.size(LegKind.DEBT, debt.asset)
        lent, premium = self._loan(book, who, debt, owed)
        most = lent * PPM // (PPM + MARGIN_PPM) if self._borrows(book, who) else owed
        terms = [self._term(book, who, debt, asset, owed) for asset in who.terms]
        if [term.asset for term in terms] == [debt.asset]:
            other = next(
                reserve.asset for reserve in market.reserves if reserve.asset != debt.asset
            )
            terms.append(Term(other, 0, 0))  # a task of one asset alone is a perp's
        return Task(
            self._tasks.id_of(who.user, at),
            account_of(who.user),
            market.chain,
            market.pool,
            debt.asset,
            Wide(most),
            tuple(terms),
            0,
            0,
            GAS[self._borrows(book, who)],
            Wide(_least_left(book, debt)),
            loan=Wide(lent),
            loan_ppm=premium,
        )

    def _term(
        self, book: PoolState, who: Borrower, debt: aave_v3.AaveReserve, asset: bytes, owed: int
    ) -> Term:
        """Return what a borrower's collateral brings, and how much of the debt it may cover."""
        one, (threshold, bonus) = book.market.reserve(asset), who.terms[asset]
        value = book.worth(debt.asset, owed)
        held = book.worth(asset, who.size(LegKind.COLLATERAL, asset))
        standing = who.standing
        most = most_value(book.market.rules, standing.health_ppm, standing.owed, value, held)
        cover = owed if most >= value else most * 10**debt.decimals // book.prices[debt.asset]
        room = one.cash
        if self._takes_share(book, who):
            room = ENDLESS if self._later.enough(bonus, one.fee_ppm) else 0
        if one.shut or not book.prices[asset]:
            room = 0
        left = _least_left(book, one)
        return Term(asset, bonus, threshold, one.fee_ppm, Wide(left), Wide(room), Wide(cover))

    # calls

    def whole(self, steps: Sequence[Step], tip: int = 0) -> Whole | None:
        """Return a liquidation and its sale as one call of `Close`, where that stands.

        It keeps at least what the policy asked of the sale, and what its gas costs, with a tip in
        wei that is sent along.

        Raises:
            ValueError: the steps are not a liquidation here and the sale of what it seizes.
        """
        book = self._known
        if self._sales is None or not self._is_whole(book):
            return None
        first, *sales = steps
        user, debt, collateral = user_of(first), named(first, "market"), named(first, "collateral")
        who = book.near.get(user)
        if who is None:
            raise ValueError(f"step {first.id!r} is no liquidation of somebody in the view")
        if self._takes_share(book, who):
            return None
        paid, size = book.market.reserve(debt), counted(first, "size")
        cover = self._asked(user, debt, collateral, size)
        _, premium = self._loan(book, who, paid, cover)
        lender = close_contract.FlashLoanSource.POOL, book.market.pool
        if not premium and book.free.get(debt, 0) >= cover:
            lender = close_contract.FlashLoanSource.MORPHO, self._morpho
        gas = (GAS[True] * book.gas.price_wei + tip) * book.gas.coin_price // 10**20
        least = gas * 10 ** (paid.decimals + 2) // book.sure(debt)
        if sales:
            cost = size + cover * premium // PPM + 1
            least = max(least, counted(sales[0], "least_out") - cost)
        token = book.market.reserve(collateral).token
        job = close_contract.ClosingJob(book.market.pool, user, paid.token, token, cover)
        way = self._sales.way(collateral, debt) if collateral != debt else b""
        call = close_contract.close(job, self._sales.dex, way, lender, least, book.market.chain)
        code = b"" if book.helper else close_contract.helper_code()
        return Whole(
            call, Price(book.prices[debt], paid.decimals), close_contract.RETURNED_PPM, code
        )

    def _asked(self, user: bytes, debt: bytes, collateral: bytes, size: int) -> int:
        """Return what to ask the pool for: more than all where all is meant, as interest runs."""
        book = self._known
        who = book.near.get(user)
        if who is None:
            return size
        bonus = who.terms.get(collateral, (0, 0))[1]
        held = book.worth(collateral, who.size(LegKind.COLLATERAL, collateral))
        owed = book.worth(debt, who.size(LegKind.DEBT, debt))
        whole = min(owed, held * PPM // (PPM + bonus))
        is_part = book.worth(debt, size) * PPM < whole * (PPM - 100)
        return size if is_part else size * (PPM + MARGIN_PPM) // PPM + 1

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return the call of a step; a sale sells what the liquidation before it seized.

        Raises:
            ValueError: the step names a venue, an account or a pair that is not here.
        """
        if step.kind is StepKind.LIQUIDATE:
            user = user_of(step)
            names = named(step, "market"), named(step, "collateral")
            asked = self._asked(user, *names, counted(step, "size"))
            step = replace(step, args=tuple(sorted({**dict(step.args), "size": asked}.items())))
            who = self._known.near.get(user)
            as_share = who is not None and self._takes_share(self._known, who)
            return aave_v3.liquidate(self._market, step, user, as_share=as_share)
        if self._sales is None or step.venue != self._sales.dex.router:
            raise ValueError(f"step {step.id!r} sells through no pool of this venue")
        pair = named(step, "asset_in"), named(step, "asset_out")
        amount, least = counted(step, "amount"), counted(step, "least_out")
        closed = aave_v3.closed(self._market, before[-1].logs) if before else None
        if closed is not None:
            amount, least = closed.seized, least * closed.seized // max(1, amount)
            if closed.as_share:
                return self._later.redeem(self._known, pair, amount)
        self._later.way(pair, amount)
        if tries:
            sold, bought = (self._known.asset(name) for name in pair)
            least = self._sales.least(amount, sold, bought, tries)
        until_s = (0 if self._head is None else self._head.timestamp) + SWAP_SECONDS
        return self._sales.swap(pair, amount, least, self._keeper, until_s)

    def acted(self, task: bytes) -> None:
        """Let the next task of that person have another id."""
        self._tasks.acted(task)

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return nothing: Aave pays in tokens."""
        return 0


def _least_left(book: PoolState, one: aave_v3.AaveReserve) -> int:
    """Return how much of a reserve a liquidation has to leave, if it leaves any."""
    price = book.prices[one.asset]
    return LEAST_LEFT * 10**one.decimals // price if book.market.rules.dust and price else 0


def _row(who: Borrower) -> Account:
    health = who.standing.health_ppm
    packed = b"".join(leg.pack() for leg in who.legs)
    return Account(account_of(who.user), health - PPM, 0, 0, 0, health, packed)
