"""The traders of a life: one withdraws, one has a stop, and one is liquidated."""

import json

from keeper.common.units import symbol
from tests.support.committee_lives.network import CommitteeNetwork, until
from tests.support.faults import clock
from tests.support.virtual_devnet.planned import HUB, VENUE

SAVER, STOPPED, LIQUIDATED = 2, 3, 4
DEPOSIT_USD, WITHDRAWAL_USD = 10_000, 1_000
SIZES_ETH = {SAVER: 1, STOPPED: 3, LIQUIDATED: 15}
STOP_USD, CRASH_USD = 2_900, 2_750


class Traders:
    """Sends the traders' commands, and reads their results from the chains."""

    def __init__(self, net: CommitteeNetwork) -> None:
        self._net = net
        self.requested_usd = 0
        self.final_at = 0.0
        """When the last request for a withdrawal is final."""
        self.crashed_at: float | None = None

    async def deposit(self) -> None:
        for owner in SIZES_ETH:
            await self._net.deposit(owner, DEPOSIT_USD)

    async def open(self) -> None:
        """Let every trader buy ether."""
        for owner, size in SIZES_ETH.items():
            stop = f"--stop {STOP_USD}" * (owner == STOPPED)
            await self._net.as_owner(owner, f"account order ETH-USD {size} --no-wait {stop}")

        async def are_filled() -> bool:
            await self._net.report_price(self._net.price_usd)
            return all([await self._size(owner) for owner in SIZES_ETH])

        if not await until(are_filled, 90, every_s=6):
            raise TimeoutError("the orders were not filled")

    async def withdraw(self) -> bool:
        """Pause the keepers and request a withdrawal, unless the last one is unpaid."""
        if await self.unpaid_usd():
            return False
        await self._net.pause()
        line = f"account withdraw {WITHDRAWAL_USD} --chain {HUB} --no-wait"
        await self._net.as_owner(SAVER, line)
        self.requested_usd += WITHDRAWAL_USD
        self.final_at = self._net.steps.final_at(clock.now())
        return True

    async def crash(self) -> None:
        """Publish a price that reaches the stop and makes one account liquidatable."""
        self._net.price_usd, self.crashed_at = CRASH_USD, clock.now()
        await self._net.publish_prices()

    async def unpaid_usd(self) -> int:
        """Return the requested dollars that are not in the wallet; negative after too many."""
        return self.requested_usd - round(self._net.wallet_usd(self._net.owner(SAVER)))

    async def is_paid(self) -> bool:
        """Return whether every withdrawal is in the wallet."""
        return await self.unpaid_usd() <= 0

    async def unserved(self) -> list[str]:
        """Return what the crash calls for, and has not happened."""
        is_due = {
            "the stop": await self._size(STOPPED) > 0,
            "the liquidation": await self._size(LIQUIDATED) >= SIZES_ETH[LIQUIDATED] * 10**8,
        }
        return [name for name in is_due if self.crashed_at and is_due[name]]

    async def shown_reason(self) -> str:
        """Return why the withdrawal waits according to `account show`, or no text."""
        keepers = " ".join(f"--api http://127.0.0.1:{one.http_port}" for one in self._net.running)
        shown = json.loads(await self._net.as_owner(SAVER, f"account show --json {keepers}"))
        for request in shown["requests"]:
            if request["kind"] == "withdraw" and request["reason"] != "not_final":
                return str(request["reason"] or "")
        return ""

    async def _size(self, owner: int) -> int:
        account, market = self._net.account_of(owner), symbol("ETH-USD")
        return int((await self._net.read(VENUE, "Perps", "position", account, market))[0])
