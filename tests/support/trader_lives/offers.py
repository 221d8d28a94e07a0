"""Send back each amount that the client offers, exactly as it is printed."""

import re

from keeper.common.units import PPM, ChainId
from tests.support.trader_lives.checker import Checker
from tests.support.trader_lives.owner import Attempt, Owner
from tests.support.trader_lives.world import MARKET, VENUES, World
from tests.support.virtual_devnet.planned import DECIMALS

_OFFER = re.compile(r"(?:at most|or order|covers only|has only|size is only) (\$?[\d,.]*\d)")
TOO_MUCH = "1000000000"
CROSSING_USD = 20
"""A smaller balance may not cover the fee of a transfer to another chain."""
MAX_FILL_USD = 100_000
"""The network has no bridge, and keepers fill no larger transfer."""


class Offers:
    """Previews forms. The life's own actions confirm some of the largest amounts."""

    def __init__(self, world: World, owner: Owner, checker: Checker) -> None:
        self._world, self._owner, self._checker = world, owner, checker

    async def check(self) -> None:
        """Try one venue's and one chain's offers. Each call takes the next ones."""
        turn = self._checker.outcome.offer_rounds = self._checker.outcome.offer_rounds + 1
        venue, chain = VENUES[turn % len(VENUES)], sorted(self._world.chains)[turn % 3]
        held = self._checker.position(venue)
        order = {"market": MARKET, "chain": venue}
        side = "short" if held < 0 else "long"
        await self._send_back("trade", "size", side=side, **order)
        if held:
            await self._send_back("trade", "size", side="close", **order)
        await self._send_back("lend", "amount", chain=venue)
        for token in DECIMALS:
            if any(self._checker.balance(at, token) for at in self._world.chains):
                await self._send_back("withdraw", "amount", chain=chain, token=token)
                await self._check_max(chain, token)

    def _state(self) -> object:
        """Return what an offer depends on, which keepers and the other requests can change."""
        checker = self._checker
        balances = [checker.balance(*place) for place in checker.places()]
        return checker.changes(), balances, dict(self._world.answers)

    def _require(self, before: object, holds: object, evidence: str) -> None:
        if self._state() == before:
            self._checker.outcome.offers += 1
            self._checker.require(holds, "Offer", evidence)

    async def _send_back(self, form: str, field: str, **fields: object) -> None:
        before = self._state()
        refused = await self._owner.preview(form, **fields, **{field: TOO_MUCH})
        if offer := _OFFER.search(refused.error.partition("keepers fill at most")[0]):
            text = offer[1].removeprefix("$") if form == "trade" else offer[1]
            if float(text.lstrip("$").replace(",", "")):
                again = await self._owner.preview(form, **fields, **{field: text})
                self._require(before, again.intent, f"{refused.error}; but {again}")

    async def _check_max(self, chain: ChainId, token: str) -> None:
        """Require that Max takes what `show` calls withdrawable, and all of a settled account."""
        before, checker = self._state(), self._checker
        shown = await self._owner.show()
        rows = {row["chain"]: row for row in shown["balances"] if row["token"] == token}
        price = self._world.price if token == "WETH" else 1
        free = {at: row["withdrawable"] for at, row in rows.items() if row["withdrawable"]}
        dollars = [
            units * price / 10 ** DECIMALS[token] for at, units in free.items() if at != chain
        ]
        can_cross = dollars and CROSSING_USD < min(dollars) <= max(dollars) < 0.99 * MAX_FILL_USD
        if not (chain in free or can_cross) or shown["equity_uusd"] < 2 * PPM:
            return
        most = await self._owner.preview("withdraw", chain=chain, token=token, amount="100%")
        self._require(before, most.intent, f"show offers {free}, but {most}")
        is_settled = free == {at: row["deposited"] for at, row in rows.items() if row["deposited"]}
        if most.intent and is_settled and not shown["positions"] and (can_cross or not dollars):
            balances = {at: checker.balance(at, token) for at in free}
            self._require(before, _taken(most) == balances, f"{most.intent} leaves dust")


def _taken(attempt: Attempt) -> dict[int, int]:
    steps = attempt.intent.steps if attempt.intent else []
    return {step.chain: int(step.terms["amount"]) for step in steps if step.action == "withdraw"}
