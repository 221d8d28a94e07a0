"""The clearing model with settlers: orders from chain A to chain B, and three bonded keepers."""

from dataclasses import dataclass, replace
from typing import Any

from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.contracts.order import OrderTerms
from keeper.contracts.records.intents import RESOLVED
from keeper.snapshot.competition.bids import PAYEE_PREFIX
from keeper.snapshot.competition.order_state import OrderAuctions
from keeper.snapshot.decisions import Decision
from tests.support.models.clearing import NETWORK, USD, A, B, ClearingEnv, address

KEEPERS = tuple(bytes([50 + at]) * 20 for at in range(3))
USER, OUTSIDER = b"\x71" * 20, b"\x72" * 20
FUNDS = 1_000 * USD
WITH_SETTLERS = replace(
    NETWORK,
    chains=tuple(
        replace(
            chain,
            contracts=tuple(sorted((*chain.contracts, ("Intents", address(chain.id, "Intents"))))),
        )
        for chain in NETWORK.chains
    ),
)
CURRENT = replace(
    WITH_SETTLERS,
    chains=tuple(
        replace(
            chain,
            contracts=tuple(
                sorted(
                    (name, address(chain.id, name))
                    for name in (*dict(chain.contracts), "Escrow", "Standby")
                )
            ),
            folds=True,
        )
        for chain in WITH_SETTLERS.chains
    ),
)
"""All contracts, in the current version."""


def payee(keeper: bytes) -> bytes:
    return keccak(keeper)[:20]


@dataclass
class OrderEnv(ClearingEnv):
    """See the module. Every keeper has `FUNDS` in its margin account."""

    def __post_init__(self) -> None:
        if self.network is not CURRENT:
            version = self.network.chain(A).version
            chains = tuple(replace(chain, version=version) for chain in WITH_SETTLERS.chains)
            self.network = replace(self.network, chains=chains)
        super().__post_init__()
        self.origin_data: dict[bytes, bytes] = {}
        for keeper in KEEPERS:
            self.bond(keeper)
            self.deposit(NETWORK.account(keeper), A, FUNDS)
        self.view()

    @property
    def orders(self) -> OrderAuctions:
        return self.competition.orders

    def open(
        self,
        gives: int = 1_000 * USD,
        asks: int = 990 * USD,
        life_s: int = 600,
        user: bytes = USER,
        **changes: Any,
    ) -> bytes:
        settler, token = word(address(B, "Intents")), word(self.token(B))
        order = OrderTerms(self.token(A), gives, token, asks, word(user), bytes(32), B, settler)
        order, deadline = replace(order, **changes), self.chains[A].now + life_s
        id_ = keccak(b"order %d" % len(self.origin_data))
        data = self.origin_data[id_] = order.origin_data(deadline)
        spent = [(order.output_token, order.output_amount, order.recipient, B)]
        received = [(word(order.input_token), gives, bytes(32), A)]
        resolved = (user, A, 0, deadline, id_, spent, received, [(B, settler, data)])
        self.chains[A].log("Intents", f"Open(bytes32,{RESOLVED})", [id_], [RESOLVED], resolved)
        return id_

    def fill(self, order: bytes, to: bytes) -> None:
        """Fill an order and name the address that is paid."""
        topics = [order, keccak(self.origin_data[order]), word(to)]
        signature = "Filled(bytes32,bytes32,address,bytes32)"
        self.chains[B].log("Intents", signature, topics, ["bytes32"], word(to))

    def bid(self, orders: list[bytes], rebates: dict[bytes, int]) -> None:
        """Run one round in which each keeper offers its rebate for all these orders."""
        self.auction(
            {
                keeper: dict.fromkeys(orders, rebate) | {PAYEE_PREFIX + payee(keeper): 0}
                for keeper, rebate in rebates.items()
            }
        )

    def awarded(self, rebates: dict[bytes, int], **terms: Any) -> bytes:
        """Open an order, auction it, and return its id."""
        order = self.open(**terms)
        self.view()
        self.bid([order], rebates)
        return order

    def made(self, kind: str) -> list[Decision]:
        return [decision for decision in self.sealed if decision.kind == kind]

    def pass_window(self) -> None:
        """Decide a view on every block until the first award's window has ended."""
        until = self.orders.awards[0].until
        while self.chains[B].now <= until:
            self.view()
