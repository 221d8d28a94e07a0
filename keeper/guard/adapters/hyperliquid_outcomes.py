"""Look up the outcome of the guard's actions on Hyperliquid.

Money counts as arrived only when the recipient's ledger shows it. Money that left and does not show
is marked as missing, so it still counts against the daily limit.

A deposit over CCTP begins with a burn of USDC on its origin chain. Headroom is unused capacity in
the venue's rate limit. The ledger is Hyperliquid's history of an account's deposits, transfers and
withdrawals. Amounts are µUSD, and `micro` converts dollars to them. `debited` means that the paying
balance no longer includes a rescue's amount. `action_of` decodes a rescue's stored details, such as
its user and its signed request.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from typing import Any

from keeper.common.schedule import Schedule
from keeper.common.units import USD
from keeper.guard.adapters.hyperliquid_users import HyperliquidUsers
from keeper.guard.margin.venue import ActionResponse, action_of, withdrawn
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import Rescue
from keeper.venues.hyperliquid.accounts import SPOT, parsing
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.margin_account import decimal_of

EXPIRY_S = 8
"""How long an order or a margin change stays valid."""
INDEXING_DELAY_S = 5
"""The time that the venue is given to show an action that it has processed."""
MISSING_S = 12
"""An accepted transfer that is not shown by then must no longer hold up other rescues."""
LEDGER_S, SLOW_LEDGER_S, SLOW_AFTER_S = 10, 60, 180
"""A ledger is read at least this often without headroom, and no more often for a late deposit."""
ACTIVATION_FEE = USD
"""A deposit may arrive short by this much, the venue's fee for a new account."""
_LEDGER = "userNonFundingLedgerUpdates"


class HyperliquidOutcomes:
    """Looks up the outcomes of the guard's actions in Hyperliquid's ledger and order status."""

    def __init__(
        self, client: HyperliquidClient, users: HyperliquidUsers, clock: Callable[[], float]
    ) -> None:
        self._client, self._users, self._clock = client, users, clock
        self._ledger_reads: dict[bytes, Schedule] = {}
        self._claimed: deque[tuple[str, bytes]] = deque(maxlen=256)
        """Ledger entries and the deposits that they were taken for. Few are open at a time."""
        self._held_up: deque[bytes] = deque(maxlen=256)
        """The deposits whose burn was delayed, so that their time says nothing about the bridge."""
        self._settled = False

    def take_settled(self) -> bool:
        """Return whether a transfer has ended since the last call, which changes balances."""
        settled, self._settled = self._settled, False
        return settled

    async def _ledger(self, rescue: Rescue) -> list[Any] | None:
        """Return the account's entries since a rescue began; None if it is too soon to ask."""
        action, late = action_of(rescue), self._clock() - rescue.began_s > SLOW_AFTER_S
        every_s = SLOW_LEDGER_S if late else 0 if self._client.has_headroom(_LEDGER) else LEDGER_S
        self._ledger_reads = {
            key: reads for key, reads in self._ledger_reads.items() if reads.idle_s < SLOW_LEDGER_S
        }
        if not self._ledger_reads.setdefault(rescue.id, Schedule()).start_if_due(every_s):
            return None
        entries = await self._client.info(
            _LEDGER, user=action["user"], startTime=action["since_ms"]
        )
        with parsing():
            return [(str(entry["hash"]), dict(entry["delta"])) for entry in entries]

    async def request_progress(
        self, rescue: Rescue, response: ActionResponse | None
    ) -> RescueProgress:
        """Return the progress of a signed request."""
        request = action_of(rescue)["request"]
        kind = request["action"]["type"]
        if kind in ("sendAsset", "withdraw3"):
            return await self._transfer_progress(
                rescue, request["nonce"], response, is_withdrawal=kind == "withdraw3"
            )
        expired = self._users.time_ms > request["expiresAfter"] + INDEXING_DELAY_S * 1000
        if kind == "order" and (progress := await self._order_progress(rescue)) is not None:
            return progress
        if response is not None and not response.refusal and (kind != "order" or expired):
            return RescueProgress(rescue, Phase.DONE, debited=True, detail="accepted")
        if expired:
            detail = "it expired without a confirmation; the next reading decides what is needed"
            return RescueProgress(rescue, Phase.FAILED, detail=detail)
        return RescueProgress(rescue, Phase.SENDING, detail="the venue has not confirmed it yet")

    async def _order_progress(self, rescue: Rescue) -> RescueProgress | None:
        action = action_of(rescue)
        (order,) = action["request"]["action"]["orders"]
        # In a signed order, "c" is the client order id and "s" is the size.
        answer = await self._client.info("orderStatus", user=action["user"], oid=order["c"])
        with parsing():
            if answer["status"] != "order" or answer["order"]["status"] == "open":
                return None
            status, row = str(answer["order"]["status"]), answer["order"]["order"]
            filled = decimal_of(row["origSz"]) - decimal_of(row["sz"])
            if filled <= 0 or "rejected" in status.lower():
                return RescueProgress(
                    rescue, Phase.FAILED, detail=f"the order ended as {status[:40]}"
                )
            detail = f"order {row['oid']} filled {filled} of {order['s']}"
        return RescueProgress(
            rescue.changed(amount=micro(filled * Decimal(action["price"]))),
            Phase.DONE,
            debited=True,
            detail=detail,
        )

    async def _transfer_progress(
        self, rescue: Rescue, nonce: int, response: ActionResponse | None, *, is_withdrawal: bool
    ) -> RescueProgress:
        # A withdrawal's arrival is not observed: `withdrawn` reports it done after a fixed time.
        if rescue.delivered:
            return withdrawn(rescue, self._clock(), rescue.result)
        asked_at, entries = self._clock(), await self._ledger(rescue)
        for entry_hash, delta in entries or ():
            if delta.get("nonce") == nonce:
                self._settled = True
                if is_withdrawal:
                    return withdrawn(
                        rescue.changed(delivered=True, result=entry_hash), asked_at, entry_hash
                    )
                return RescueProgress(rescue, Phase.DONE, debited=True, detail=entry_hash)
        if entries is None or response is None or asked_at - response.at < MISSING_S:
            return RescueProgress(rescue, Phase.SENDING, detail="the account does not show it yet")
        # A refused repetition proves only that the nonce is used, so the money may have left.
        self._settled = True
        detail = response.refusal or "the venue accepted it, but the account does not show it"
        return RescueProgress(
            rescue.changed(missing=True), Phase.FAILED, debited=True, detail=detail
        )

    async def deposit_progress(self, burn: RescueProgress) -> RescueProgress:
        """Return the progress of a deposit from that of its burn."""
        rescue = burn.rescue
        if burn.blocked and rescue.id not in self._held_up:
            self._held_up.append(rescue.id)
        if burn.phase in (Phase.SENDING, Phase.FAILED, Phase.REVERTED):
            return burn
        claimed = {entry_hash for entry_hash, owner in self._claimed if owner != rescue.id}
        action = action_of(rescue)
        for entry_hash, delta in await self._ledger(rescue) or ():
            if entry_hash in claimed or not _is_deposit(delta, action["user"], rescue):
                continue
            self._claimed.append((entry_hash, rescue.id))
            # In the standard account mode, spot and perpetuals have separate balances.
            if action["standard"] and (
                delta["type"] == "spotTransfer" or delta.get("destinationDex") == SPOT
            ):
                detail = "it arrived in the spot balance, where it is not margin; move it to perps"
                return RescueProgress(
                    rescue.changed(missing=True), Phase.FAILED, debited=True, detail=detail
                )
            if not burn.debited:
                break  # the origin's balance is older than the burn, so the amount stays reserved
            # The start of a foreign deposit is only an estimate.
            is_timely = not rescue.foreign and self._clock() - rescue.began_s < SLOW_AFTER_S
            arrived_s = int(self._clock()) if is_timely and rescue.id not in self._held_up else 0
            return RescueProgress(
                rescue.changed(delivered=True, arrived_s=arrived_s),
                Phase.DONE,
                debited=True,
                detail=entry_hash,
            )
        if burn.phase is Phase.DONE:
            # `departure` is the hash of the burn's transaction.
            rescue = rescue.changed(departure=bytes.fromhex(burn.detail[2:]))
        return replace(
            burn, rescue=rescue, phase=Phase.IN_TRANSIT, detail="the account does not show it yet"
        )


def _is_deposit(delta: Any, user: str, rescue: Rescue) -> bool:
    """A forwarded deposit does not name its burn, so it is recognized by its amount."""
    with parsing():
        if delta["type"] == "deposit":
            amount = delta["usdc"]
        elif delta["type"] in ("send", "spotTransfer") and delta["destination"].lower() == user:
            amount = delta["amount"] if delta["token"] == "USDC" else 0
        else:
            return False
        return (
            rescue.amount - ACTIVATION_FEE
            <= micro(decimal_of(amount))
            <= rescue.amount + rescue.fee
        )
