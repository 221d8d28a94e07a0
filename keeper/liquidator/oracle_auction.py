"""Bid in a venue's oracle auction with a liquidation placed directly after the price update.

    announced update -> forecast view -> policy -> best act -> one call with a tip -> bundle

Borrowers that are already liquidatable are left to the venue runner. A bid cannot be simulated,
because its price is not on the chain yet. `Close` enforces its profit, and a bundle that fails is
not mined and costs nothing. Outside live mode, bids are only counted. An error is shown in the
status and never stops the runner.

An oracle auction (OEV) sells the right to backrun a price update, and the bid is a tip that the
transaction pays. The forecast view is the market data at the announced prices. `Close` is the
flash-loan helper contract, and a `Whole` is all steps of an act as one call.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

import structlog
import trio

from keeper.chain.port import Receipt
from keeper.chain.sse import EventStream
from keeper.common.errors import ConfigError
from keeper.common.json_object import Json
from keeper.common.schedule import URGENT, Backoff, Schedule, keep_running
from keeper.common.units import PPM, WEI_PRICE_PER_MICRO_USD, ceil_div
from keeper.liquidator.execution import (
    StartedAct,
    fee_cap_of,
    native_price_of,
    single_call_of,
)
from keeper.liquidator.limits import check_acts, max_profit
from keeper.liquidator.objects import OracleAuctionStatus
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.transactions import fees
from keeper.transactions.bundles import BID_VALID_BLOCKS, BidStore, BundleBid, bundle, relay_of
from keeper.transactions.executor import FEE_SCHEDULES, Executor
from keeper.transactions.modes import Account, KeySource, capabilities_for
from keeper.transactions.profit import profit
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from keeper.venues.aave_v3.venue import AaveVenue
from keeper.venues.lending.price_auction import Auction, PriceUpdate, decode_price_update
from keeper.venues.port import Whole
from policies.records.format import ReceiptEntry

log = structlog.get_logger(__name__)

MAX_QUEUED_UPDATES = 16
"""Updates that wait while one is worked on: more than the feeds that move within a block."""
RECONNECT = Backoff(5, 5)
NO_FEEDS = "no price of this venue comes from an SVR feed, and `feeds` names none"
NO_BIDDER = (1).to_bytes(20)
"""Stands in for the bidding account in modes that open no key."""
POLL_S = 1.0
RELAY_TIMEOUT_S = 4.0
"""A third of a slot: an answer that comes later is of no use."""
MIN_GAS_MULTIPLE = 2
"""A bid's lowest gas limit as a multiple of the usual gas, because it cannot be estimated."""
BLOCK_GAS_DIVISOR = 4
"""A gas limit is raised to at most this fraction of a block, so that a builder can fit the bid."""
RECEIPT_GRACE_BLOCKS = 2
"""Blocks after a bid's last block in which its receipt is still sought, since endpoints may lag."""


def bid_gas_limit(
    usual_gas: int, profit_wei: int, balance: int, max_fee: int, block_limit: int
) -> int:
    """Return a gas limit that covers any amount of gas at which the bid is still profitable.

    A bundle that runs out of gas is not mined, so no receipt would ever correct a low estimate.

    Args:
        usual_gas: the estimate that the expected profit has already paid for.
        profit_wei: the expected profit after the tip, in wei.
        balance: the bidding account's wei after the tip.
        max_fee: the most wei that one unit of gas may cost.
        block_limit: the gas limit of a block.
    """
    price = max(max_fee, 1)
    affordable = min(
        usual_gas + profit_wei // price,
        balance // price,
        block_limit // BLOCK_GAS_DIVISOR,
        fees.MAX_GAS,
    )
    return max(MIN_GAS_MULTIPLE * usual_gas, affordable)


def bidding_signer(executor: Executor, account: Account, key: KeySource) -> Signer | None:
    """Return the bidding account, or None outside live mode.

    Raises:
        ConfigError: the executor also sends from it.
    """
    signer = capabilities_for(executor.mode, {account: key}).signers.get(account)
    if signer is None:
        return None
    assert isinstance(signer, Signer), "the bidding account also signs relay requests"
    if signer.address in {executor.address(account[0], role) for role in SenderRole}:
        raise ConfigError(
            "the bidding key is also one of this keeper's sending keys",
            remedy="use a separate account for bids, because two senders would use the same nonces",
        )
    return signer


class OracleAuctionBidder:
    """Bids for one venue.

    Args:
        venue: the runner's venue.
        auction: the event stream and the relay.
        policy: the policy, with its own state.
        signer: the bidding account. With None, bids are only counted.
    """

    def __init__(
        self,
        venue: AaveVenue,
        auction: Auction,
        policy: PolicyInstance,
        signer: Signer | None,
        bids: BidStore,
    ) -> None:
        self._venue, self._auction, self._policy = venue, auction, policy
        self._signer, self._bids = signer, bids
        self._stream = EventStream(auction.stream)
        self._relay = None if signer is None else relay_of(auction.relay, signer)
        self._send, self._updates = trio.open_memory_channel[PriceUpdate](MAX_QUEUED_UPDATES)
        self._streams, self._outcomes = Schedule(RECONNECT), Schedule(URGENT)
        self._attempts = Schedule(Backoff(0, 0))
        """The attempts to bid. A failure does not delay the bid on the next update."""
        self.ended: Counter[str] = Counter()
        self.updates = self.realised = 0
        self.on_receipt: Callable[[ReceiptEntry], None] = lambda _: None
        """Receives the result of each mined bid, for the income ledger."""

    async def run(self) -> None:
        """Work until cancelled."""
        repeat = partial(keep_running, event="auction_waits")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._policy.run)
            nursery.start_soon(repeat, "stream", self._listen, self._streams)
            if self._signer is not None:
                poll = partial(self._poll_receipts, self._signer.address)
                nursery.start_soon(repeat, "outcome", poll, self._outcomes)
            try:
                await repeat("bid", self._bid_on_next, self._attempts)
            finally:
                if self._relay is not None:
                    await self._relay.aclose()

    async def _listen(self) -> float:
        await self._stream.follow(self._streams.succeed, self._on_event)
        return RECONNECT.first_s

    async def _bid_on_next(self) -> float:
        await self._bid_on(await self._updates.receive())
        return 0

    @property
    def _feeds(self) -> set[bytes]:
        """The feeds whose updates get bids: the SVR feeds behind the prices, and the configured."""
        found = {emitter for emitter, feed in self._venue.feeds.items() if feed.is_svr}
        return found.union(self._auction.feeds.values())

    @property
    def problems(self) -> list[str]:
        """Why bids may be missing."""
        has_none = not (self._feeds or self._venue.has_new_prices)
        failures = (work.failure for work in (self._streams, self._attempts, self._outcomes))
        return [*filter(None, failures), *[NO_FEEDS] * has_none]

    def _on_event(self, event: bytes) -> None:
        update = decode_price_update(event, self._feeds)
        if update is None:
            return
        self.updates += 1
        try:
            self._send.send_nowait(update)
        except trio.WouldBlock:
            self.ended["missed"] += 1

    # bidding

    async def _bid_on(self, update: PriceUpdate) -> None:
        """Bid for the best liquidation that an update makes possible, if there is one."""
        prices = {
            asset: update.answers[feed]
            for asset, feed in self._auction.feeds.items()
            if feed in update.answers and feed not in self._venue.feeds
        }
        forecast = await self._venue.forecast(prices, update.answers)
        if forecast is None:
            return
        future_venue, view = forecast
        outcome = await self._policy.decide(view)
        valid = [act for act, fault in check_acts(view, outcome.decisions) if not fault]
        if not valid:
            return
        act = max(valid, key=lambda candidate: candidate.profit)
        expected = min(act.profit, max_profit(view, act))
        value = expected * self._auction.share_ppm // PPM
        # `fee_cap_of` converts µUSD to wei.
        tip = fee_cap_of(value, native_price_of(future_venue))
        if tip <= 0:
            return
        steps = StartedAct(act, view.view, tip).plan().steps
        single_call = await single_call_of(
            future_venue, steps, self._signer.address if self._signer else NO_BIDDER, tip
        )
        if single_call is None:
            raise ValueError("a bid needs a liquidation that sells its collateral at once")
        log.info("auction_bid", why=act.why, profit=act.profit, tip=tip, sent=bool(self._signer))
        if self._signer is None:
            self.ended["told"] += 1  # the released name for "counted, but not sent"
            return
        usual_gas = next(task.gas_units for task in view.tasks if task.task == act.task)
        profit_wei = fee_cap_of(expected - value, native_price_of(future_venue))
        await self._send_bid(self._signer, update, single_call, tip, usual_gas, profit_wei)

    async def _send_bid(
        self,
        signer: Signer,
        update: PriceUpdate,
        single_call: Whole,
        tip: int,
        usual_gas: int,
        profit_wei: int,
    ) -> None:
        """Sign, store and send one bid; `usual_gas` and `profit_wei` are as in `bid_gas_limit`."""
        assert self._relay is not None, "a bidder with a key has a relay"
        chain = self._venue.chain
        head = await chain.head()
        market = fees.cautious_fees(await chain.fees(), head.base_fee)
        offer = fees.first_offer(FEE_SCHEDULES[SenderRole.URGENT], market)
        nonce = await chain.nonce(signer.address, head.ref)
        (balance,) = await chain.balances([signer.address])
        gas = bid_gas_limit(usual_gas, profit_wei, balance - tip, offer.max_fee, head.gas_limit)
        needed = gas * offer.max_fee + tip
        if balance < needed:
            raise ValueError(
                f"0x{signer.address.hex()} has {balance} wei to bid with, needs {needed}"
            )
        call = single_call.call
        envelope = UnsignedTransaction(call.chain, nonce, call.to, call.data, tip, gas, offer)
        bid = BundleBid(*signer.sign(envelope), head.ref.number + BID_VALID_BLOCKS, tip)
        self._bids.add(bid)
        self.ended["sent"] += 1
        with trio.fail_after(RELAY_TIMEOUT_S):
            await self._relay.call("mev_sendBundle", [bundle(update.tx_hash, bid)])

    # outcomes

    async def _poll_receipts(self, sender: bytes) -> float:
        await self._check_receipts(sender)
        return POLL_S

    async def _check_receipts(self, sender: bytes) -> None:
        """Find out how the open bids ended."""
        bids = self._bids.open()
        if not bids:
            return
        chain = self._venue.chain
        head = await chain.head()
        receipts = await chain.receipts([bid.transaction for bid in bids])
        for bid, receipt in zip(bids, receipts, strict=True):
            if receipt is None and head.ref.number <= bid.last + RECEIPT_GRACE_BLOCKS:
                continue
            if receipt is not None:
                self._count(bid, receipt, sender)
            else:
                self.ended["lost"] += 1
            self._bids.remove(bid)

    def _count(self, bid: BundleBid, receipt: Receipt, sender: bytes) -> None:
        """Count the profit of a mined bid. A reverted one paid only for gas."""
        # `coins` are the prices of the tokens that a liquidation can move.
        earned = profit([receipt], sender, self._venue.coins).usd_e6
        if receipt.succeeded:
            # A bid cannot be simulated before its price.
            self._venue.gas.learn(receipt.execution_gas)
            earned -= ceil_div(bid.tip * native_price_of(self._venue), WEI_PRICE_PER_MICRO_USD)
        status = "won" if receipt.succeeded else "reverted"
        self.ended[status] += 1
        self.realised += earned
        place = bid.transaction, "bid", int(receipt.block.chain), bid.transaction
        gas = receipt.gas_used, receipt.gas_price
        self.on_receipt(ReceiptEntry(*place, int(receipt.succeeded), *gas, 0, earned))
        log.info("auction_bid_ended", status=status, tx=bid.transaction.hex(), realised=earned)

    def status(self) -> Json[OracleAuctionStatus]:
        """Return the bidder's part of /status. Amounts are µUSD since the node's start."""
        return OracleAuctionStatus(
            account=None if self._signer is None else self._signer.address,
            updates=self.updates,
            bids=dict(self.ended),
            realised_uusd=self.realised,
        ).json()
