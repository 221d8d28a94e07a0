"""Build the inputs of one view by hand, for exact cases of the clearing rules.

The parameters are chosen for mental arithmetic. A position needs 5 % of its value as initial
margin, WETH has a haircut of 5 %, and a gain counts with 90 % for new credit and withdrawals. There
is no latency haircut, surcharge, scenario or leg cost. ETH costs $2,000 and BTC $40,000.
"""

from dataclasses import replace
from typing import Any

from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.ledger import Key, LossLedger, PendingTransfer
from keeper.contracts.records.positions import LEDGER_STATE, accounts, pool_account
from keeper.margin.book import Book
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction
from keeper.margin.engine import Engine
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.snapshot.decisions import AgreedPrice, Context, CutBlock, Decision
from keeper.snapshot.marks import marks_of
from tests.support.models.clearing import (
    BOND,
    BTC,
    E8,
    ETH,
    NETWORK,
    USDC,
    WETH,
    A,
    B,
    ModelChain,
    address,
    trader,
)

NOW = 1_700_006_400
ALICE, BOB, CAROL = sorted(trader(number) for number in (1, 2, 3))
ETHER = 10**18
BITCOIN, WBTC = ChainId(31_500), symbol("WBTC")


def _flat_parameters() -> Parameters:
    parameters = Parameters.devnet([BITCOIN, A, B])
    margin = parameters.margin
    underlyings = tuple(
        replace(underlying, jump_ppm=(0,) * 6, sigma_ewma_ppm=0, sigma_long_ppm=0)
        for underlying in margin.underlyings
    )
    markets = tuple(replace(market, concentration=0) for market in margin.markets)
    margin = replace(
        margin, underlyings=underlyings, markets=markets, scenarios=((0, 0, 0),), leg_cost=0
    )
    return replace(parameters, margin=margin)


FLAT = _flat_parameters()


def token(chain: ChainId, asset: bytes = USDC) -> bytes:
    return address(chain, asset.rstrip(b"\0").decode())


class Scene:
    """The records, prices and decisions in flight at the time `NOW`.

    Methods act on the chain `here` unless they are given another one. Both chains have a venue.
    """

    def __init__(self, here: ChainId = B, other: ChainId = A) -> None:
        self.here, self.other = here, other
        self.network: NetworkSpec = NETWORK
        self.parameters = FLAT
        self.pool, self.other_pool = pool_account(NETWORK, here), pool_account(NETWORK, other)
        self.venue, self.vault = address(here, "Perps"), address(here, "Vault")
        self.chains = {chain: ModelChain(chain) for chain in sorted((here, other))}
        self.cut_times = dict.fromkeys(self.chains, NOW)
        self.ledger = LossLedger(default_market=BTC)
        self.members: tuple[bytes, ...] = ()
        self.states: dict[str, bytes] = {}
        self.outstanding: list[Decision] = []
        self.prices: dict[bytes, AgreedPrice] = {}
        for market, dollars in ((BTC, 40_000), (ETH, 2_000), (USDC, 1), (WETH, 2_000)):
            self.price(market, dollars * E8)

    @property
    def spec(self) -> ChainSpec:
        return self.network.chain(self.here)

    def context(self, **changes: Any) -> Context:
        """Return the view's inputs. No account is omitted as dust."""
        cut = {
            chain: CutBlock(chain, 1_000, bytes(32), bytes(32), time)
            for chain, time in self.cut_times.items()
        }
        tables = {chain: self.chains[chain].table for chain in cut}
        states = {LEDGER_STATE: self.ledger.encode(), **self.states}
        legs = accounts(self.network, tables, states)
        marks = marks_of(self.network, self.parameters.margin, self.prices, tables, cut, NOW * 1000)
        context = Context(
            network=self.network,
            parameters=self.parameters,
            block_rates={},
            epoch=1,
            view=0,
            tick=403,
            now_ms=NOW * 1000,
            faults=1,
            members=self.members,
            cut=cut,
            tables=tables,
            prices=dict(self.prices),
            legs=legs,
            engine=Engine(marks),
            book=Book(marks, legs),
            observed=(),
            attachments={},
            outstanding=tuple(self.outstanding),
            previous_states=states,
        )
        return replace(context, **changes)

    # --- the network and its prices

    def tune(self, group: str, **values: Any) -> None:
        """Change some parameters of one group, such as `margin`."""
        changed = replace(getattr(self.parameters, group), **values)
        self.parameters = replace(self.parameters, **{group: changed})

    def tune_chain(self, **values: Any) -> None:
        """Change the parameters of the chain `here`."""
        chains = self.parameters.margin.chains
        self.tune(
            "margin",
            chains=tuple(
                replace(row, **values) if row.chain == self.here else row for row in chains
            ),
        )

    def add_bitcoin(self) -> None:
        """Add a Bitcoin-family chain, which has a vault and no venue, as the first chain."""
        vault, coin = ("Vault", address(BITCOIN, "Vault")), Token(WBTC, token(BITCOIN, WBTC), 8)
        spec = ChainSpec(BITCOIN, (vault,), (coin,), ledger="bitcoin")
        self.network = replace(self.network, chains=(spec, *self.network.chains))
        self.chains[BITCOIN], self.cut_times[BITCOIN] = ModelChain(BITCOIN), NOW
        self.price(WBTC, 40_000 * E8)

    def bond_members(self) -> None:
        """Add a member with a bond, without which no pool gets a credit."""
        self.members = (bytes([100]) * 20,)
        self.log("Bonds.Bond(address,uint256,uint256,uint8)", [*self.members], BOND, 0, 1, chain=A)

    def price(self, market: bytes, price_e8: int = 0, stale: bool = False, **more: Any) -> None:
        """Set a market's price, or only its flags."""
        self.prices[market] = AgreedPrice(
            market, price_e8 or self.prices[market].price_e8, stale, **more
        )

    # --- the contracts' records

    def log(
        self, event: str, topics: list[bytes], *data: int | bytes, chain: ChainId | None = None
    ) -> None:
        """Log an event such as `Vault.Exit(bytes32,uint64)`. Its first arguments are indexed."""
        contract, signature = event.split(".")
        types = signature.partition("(")[2].removesuffix(")").split(",")[len(topics) :]
        words = [topic.rjust(32, b"\0") for topic in topics]
        self.chains[chain or self.here].log(contract, signature, words, types, *data)

    def hold(
        self, account: bytes, amount: int, asset: bytes = USDC, chain: ChainId | None = None
    ) -> None:
        """Set a vault balance."""
        chain = chain or self.here
        self.chains[chain].set_balance(account, token(chain, asset), amount)

    def position(
        self,
        account: bytes,
        size: int,
        gain: int = 0,
        market: bytes = ETH,
        chain: ChainId | None = None,
    ) -> None:
        """Set a position that has gained some µUSD at the current price."""
        quote = gain - size * self.prices[market].price_e8 // 10**10
        self.chains[chain or self.here].set_position(account, market, size, quote)

    def realise(self, account: bytes, gain: int, chain: ChainId | None = None) -> None:
        """Add a realised result, and its opposite for the venue's pool."""
        model = self.chains[chain or self.here]
        model.add_realised(account, gain)
        model.add_realised(pool_account(self.network, model.id), -gain)

    def credit(
        self,
        account: bytes,
        limit: int,
        nonce: int = 1,
        left_s: int = 200,
        chain: ChainId | None = None,
    ) -> None:
        """Set the credit that the venue has."""
        event = "Perps.CreditSet(bytes32,uint256,uint64,uint64)"
        self.log(event, [account], limit, nonce, NOW + left_s, chain=chain)

    def request_credit(
        self, account: bytes, limit: int, nonce: int = 1, chain: ChainId | None = None
    ) -> None:
        event = "Perps.CreditRequested(bytes32,uint256,uint64)"
        self.log(event, [account], limit, nonce, chain=chain)

    def request_release(
        self, account: bytes, amount: int, asset: bytes = USDC, chain: ChainId | None = None
    ) -> None:
        event = "Vault.WithdrawRequested(bytes32,address,uint256,address,uint64)"
        topics = [account, token(chain or self.here, asset)]
        self.log(event, topics, amount, account[:20], 9_999, chain=chain)

    def request_pool(
        self,
        account: bytes,
        lend: int = 0,
        part: int = 0,
        age_s: int = 1,
        chain: ChainId | None = None,
    ) -> None:
        event = "House.Wished(bytes32,uint256,uint64,uint256,uint256)"
        self.log(event, [account, age_s.to_bytes(8)], NOW - age_s, lend, part, chain=chain)

    def exit(self, account: bytes, ready: int = NOW + 1_000) -> None:
        self.log("Vault.Exit(bytes32,uint64)", [account], ready)

    def restrict(
        self,
        action: RestrictedAction,
        level: BreakerLevel = BreakerLevel.STOP,
        scope: bytes = GLOBAL_SCOPE,
        until: int = 0,
        chain: ChainId | None = None,
    ) -> None:
        """Set a level in the Breaker contract, with the nonce 7."""
        event = "Breaker.Graded(bytes32,uint8,uint8,uint64,uint64)"
        self.log(event, [scope, bytes([action])], int(level), 7, until, chain=chain)

    # --- decisions in flight and the ledger

    def send(
        self, kind: str, *fields: int | bytes, chain: ChainId | None = None, **more: Any
    ) -> Decision:
        """Put a decision in flight."""
        chain, key = chain or self.here, len(self.outstanding).to_bytes(8)
        contract = {"Credit": "Perps", "BreakerChange": "Breaker", "Heartbeat": "Awards"}.get(
            kind, "Vault"
        )
        decision = Decision(kind, chain, address(chain, contract), key, keccak(key), fields)
        self.outstanding.append(replace(decision, **more))
        return self.outstanding[-1]

    def send_release(
        self,
        account: bytes,
        amount: int,
        asset: bytes = USDC,
        chain: ChainId | None = None,
        **more: Any,
    ) -> Decision:
        fields = account, token(chain or self.here, asset), amount, account[:20]
        return self.send("Release", *fields, len(self.outstanding), NOW, chain=chain, **more)

    def send_result(self, account: bytes, gain: int, chain: ChainId | None = None) -> None:
        """Put in flight the transfer of USDC that settles a result with a venue's pool."""
        chain = chain or self.here
        pool = pool_account(self.network, chain)
        parties = (pool, account) if gain > 0 else (account, pool)
        sent = self.send("Transfer", *parties, token(chain), abs(gain), 0, NOW, chain=chain)
        entries = (self.key(account, chain), gain), (self.key(pool, chain), -gain)
        pending = PendingTransfer(sent.leaf, chain, sent.contract, NOW, entries)
        self.ledger = replace(self.ledger, pending=(*self.ledger.pending, pending))

    def key(self, account: bytes, chain: ChainId | None = None) -> Key:
        """Return an account's key in the ledger."""
        return chain or self.here, address(chain or self.here, "Perps"), account

    def booked(self, ledger: LossLedger, chain: ChainId | None = None) -> dict[bytes, int]:
        """Return account → the µUSD that a ledger has charged it at a venue."""
        return {
            key[2]: amount
            for key, amount in ledger.settled.items()
            if key == self.key(key[2], chain)
        }
