"""A keeper never commits more than its inventory, whatever the order of events.

The service, the duty bidder, the policy and the rules are real. The transfers are modelled: like
the routing runner, they decide from an older balance and the table of reservations.
"""

import random

import pytest
import trio

from keeper.contracts.standby import StandbyProgress, decode_fill
from keeper.transactions.reservations import Reservation, TokenUse
from tests.support.models.clearing import USD, B
from tests.support.models.standby import BUDGET
from tests.unit.network.runners.standby.standby_rig import CALM, CRASH, Rig, duty_bidder


class Interleaving:
    def __init__(self, seed):
        self.rig, self.random = Rig(policy=True), random.Random(seed)
        self.token, self.bidder, self.views = self.rig.env.token(B), None, 0
        self.transfers, self.reading = [], (0, 0)

    def start(self):
        """A restart keeps what is stored: the bids, the transfers and the open transactions."""
        self.rig.start()
        self.round, self.bidder, _ = duty_bidder(self.rig, self.bidder)
        self.rig.reservations.register(TokenUse.TRANSFER, lambda _: self.transfers)
        self.read()

    def read(self):
        """The model's current block can still get payments, so the one before it is named."""
        self.reading = self.rig.inventory, self.rig.now - 1

    def progress(self, order):
        return self.rig.progress.get(order, StandbyProgress())

    def unspent(self, order):
        return self.rig.env.terms[order].budget - self.progress(order).filled

    def committed(self):
        """Add up the commitments from the model, without the keeper's table."""
        rig, amounts = self.rig, {}
        for terms, limit in filter(None, (decode_fill(one.data) for one in rig.open)):
            order = terms.id(rig.env.network.id)
            amounts[order] = min(limit, self.unspent(order))
        duties = {duty.order for duty in rig.env.standby.roster.duties if duty.keeper == rig.me}
        amounts |= {order: self.unspent(order) for order in duties | self.bidder.subjects()}
        return sum(amounts.values()) + sum(row.amount for row in self.transfers)

    async def lock(self):
        premium = self.random.choice((0, 2 * USD))  # an order without a premium gets no duty
        self.rig.env.lock(borrower=self.random.randbytes(20), premium=premium, window=300)
        self.rig.env.view()
        self.rig.publish()

    async def bid(self):
        self.views += 1
        self.bidder.commit(self.views, await self.round(), 10**20, bytes(32), lambda _: bytes(64))

    async def award(self):
        if subjects := sorted(self.bidder.subjects()):
            winner = self.random.choice((self.rig.me, self.rig.me, self.rig.other))
            self.rig.env.bid(subjects, {winner: 0})
            self.bidder.vectors.clear()
            self.bidder.bid_reservations.clear()
            self.rig.publish()

    async def request(self):
        if orders := [one for one in self.rig.env.terms if not self.progress(one).requested_at]:
            order = self.random.choice(orders)
            self.rig.request(order, self.random.choice((BUDGET // 4, BUDGET)))

    async def fall(self):
        self.rig.price = min(self.rig.price, self.random.randrange(CRASH, CALM))

    async def transfer(self):
        (balance, block), rig = self.reading, self.rig
        free = balance - rig.reservations.reserved(B, block)[self.token]
        if free > 0:
            amount = self.random.choice((free, free // 3))
            self.transfers.append(Reservation(self.random.randbytes(32), self.token, amount))
        self.read()

    async def mine_transfer(self):
        if self.transfers:
            await trio.sleep(1)
            row, rig = self.transfers.pop(0), self.rig
            rig.inventory -= row.amount
            rig.reservations.record_payment(TokenUse.TRANSFER, B, row, rig.now)

    async def deposit(self):
        self.rig.inventory += BUDGET

    async def run(self):
        steps = [self.lock, self.bid, self.bid, self.award, self.request, self.request]
        steps += [self.fall, self.transfer, self.mine_transfer, self.deposit]
        for _ in range(3):
            self.start()
            async with self.rig.running():
                for _ in range(30):
                    self.rig.submit_s = self.random.choice((1, 8, 30))
                    await self.random.choice(steps)()
                    assert self.committed() <= self.rig.inventory
                    await trio.sleep(self.random.choice((0, 0, 2, 6)))
                    assert self.committed() <= self.rig.inventory


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
async def test_commitments_never_exceed_the_inventory(autojump_clock, seed):
    story = Interleaving(seed)
    await story.run()
    assert any(given for _, given in story.rig.sent)
