"""Standby orders on revm: `Standby` beside real Aave, Morpho Blue, USDC and an ERC-4626 vault.

    chain = StandbyChain(deployment)          the deployment is that of order_chain.py
    terms = chain.terms("aave")               chain.lock(terms), chain.fill(terms), chain.claim(…)

One chain holds both the lock and the loan. Its committee is the test dealer's of contracts.py.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

import pytest

from keeper.common.hashing import keccak
from keeper.contracts import standby
from keeper.contracts.leaves import STANDBY_CLAIM, STANDBY_WITHDRAWAL, LeafKind
from keeper.contracts.standby import LockBalance, StandbyProgress, StandbyTerms
from keeper.devnet.contract_harness import MAX_UINT
from tests.support.contracts import EPOCH, NETWORK, Reverted, keep_root, members
from tests.support.guard.order_chain import (
    ADMIN,
    CHAIN,
    DAY,
    KEEPER,
    OWNER,
    STRANGER,
    Deployment,
    OrderChain,
)
from tests.support.protocols.lending import ETHER, USD


@contextmanager
def refused(reason: str | None) -> Iterator[None]:
    """Expect `Standby` to revert for this reason, or for any if it is None."""
    with pytest.raises(Reverted, match=reason and f"^standby: {reason}$"):
        yield


class StandbyChain(OrderChain):
    """The owner's loans are below the trigger, and the keeper and the stranger have USDC."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        env = self.env
        env.deploy("Committee", NETWORK, 10, 100)
        key = int.from_bytes(env.group.public_key.format()[1:], "big")
        env.call(
            "Committee", "genesis", EPOCH, key, keccak(b"config"), members(), sender="deployer"
        )
        env.deploy("Snapshots", env.at["Committee"])
        listings = [(self.at[token], USD) for token in ("usdc", "usdt")]
        self.contract = env.deploy("Standby", env.at["Snapshots"], listings)
        self.at: dict[str, bytes] = {**self.at, "standby": self.contract}
        for who in (OWNER, KEEPER, STRANGER):
            self.send(ADMIN, "usdc", "mint(address,uint256)", self.accounts[who], 10**6 * USD)
            for token in ("usdc", "usdt", "vault"):
                self.send(who, token, "approve(address,uint256)", self.contract, MAX_UINT)

    def terms(self, venue: str = "aave", token: str = "usdc", **changes: Any) -> StandbyTerms:
        """Return terms for 30 days that restore 1.3 below 1.12, with a budget of $50,000."""
        terms = StandbyTerms(
            owner=self.owner,
            funding_chain=CHAIN,
            token=self.at[token],
            asset=self.at["usdc"],
            loan_chain=CHAIN,
            venue=self.at[venue],
            borrower=self.owner,
            market=self.deployment.market_id if venue == "morpho" else bytes(32),
            debt_token=self.at["usdc"],
            below_ppm=1_120_000,
            target_ppm=1_300_000,
            budget=50_000 * USD,
            minimum=500 * USD,
            fee_ppm=3_000,
            premium=5 * USD,
            penalty=ETHER // 10,
            window=30,
            until=self.deployment.time + 30 * DAY,
        )
        return replace(terms, **changes)

    def run(self, data: bytes, sender: int = STRANGER, gas: int | None = None) -> bytes:
        """Send call data to the contract, and return the result."""
        return self.env.send(self.contract, data, self.accounts[sender], gas=gas)[0]

    def least_gas(self, data: bytes, sender: int = STRANGER) -> int:
        """Send a call with rising gas limits until it succeeds, and return that limit."""
        for gas in range(50_000, standby.FILL_GAS, 2_000):
            with suppress(Reverted):
                self.run(data, sender, gas)
                return gas
        raise Reverted("the call fails with every gas limit")

    def lock(self, terms: StandbyTerms, amount: int = 60_000 * USD) -> bytes:
        """Lock as the owner, and return the order's id."""
        return self.run(standby.lock_data(terms, amount), OWNER)

    def request(self, terms: StandbyTerms) -> int:
        """Request, and return the amount."""
        return int.from_bytes(self.run(standby.request_data(terms)), "big")

    def fill(
        self,
        terms: StandbyTerms,
        amount: int = MAX_UINT,
        sender: int = KEEPER,
        gas: int | None = None,
    ) -> int:
        """Fill up to an amount with the sender as the payee, and return what it gave."""
        data = standby.fill_data(terms, amount, self.accounts[sender])
        return int.from_bytes(self.run(data, sender, gas), "big")

    def cancel(self, terms: StandbyTerms, sender: int = OWNER) -> None:
        """Cancel on the loan's chain."""
        self.run(standby.cancel_data(terms), sender)

    def progress(self, terms: StandbyTerms) -> StandbyProgress:
        """Return the order's state on the loan's chain."""
        return StandbyProgress.decode(self.run(standby.progress_data(terms.id(NETWORK))))

    def locked(self, terms: StandbyTerms) -> LockBalance:
        """Return the order's state on the funding chain."""
        return LockBalance.decode(self.run(standby.balance_data(terms.id(NETWORK))))

    def claim(
        self,
        terms: StandbyTerms,
        fills: int,
        premiums: int = 0,
        payee: int = KEEPER,
        gas: int | None = None,
    ) -> None:
        """Submit a claim with the members' votes."""
        self.decide(
            STANDBY_CLAIM, terms.id(NETWORK), self.accounts[payee], fills, premiums, gas=gas
        )

    def withdraw(self, terms: StandbyTerms, total: int, gas: int | None = None) -> None:
        """Submit a withdrawal with the members' votes."""
        self.decide(STANDBY_WITHDRAWAL, terms.id(NETWORK), total, gas=gas)

    def pay(self, terms: StandbyTerms, payee: int = KEEPER) -> None:
        """Pay out what a claim or the withdrawal has left in the contract."""
        self.run(standby.pay_data(terms.id(NETWORK), self.accounts[payee]))

    def decide(
        self, kind: LeafKind, *fields: object, votes: bool = True, gas: int | None = None
    ) -> None:
        """Submit a decision, with the members' votes or under a bare seal."""
        leaf = kind.leaf(*self.env.place("Standby"), *fields)
        sealed = keep_root(self.env, self.env.seal(leaf)) if votes else self.env.seal(leaf)
        self.env.call("Standby", kind.call, sealed.seal, sealed.proof(leaf), *fields, gas=gas)
