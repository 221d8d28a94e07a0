"""A node's hedging between its chains: what a policy is shown, and when an order is asked again."""

from types import SimpleNamespace
from typing import Any

import trio
from eth_abi import encode

from keeper.chain.port import Call, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts import artifact, encode_call
from keeper.policy_runtime.hedging import Hedger
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec
from keeper.transactions.request import Mode
from policies.api import PERP, Account, Gas, Leg, MarketView, Price, pack_legs
from policies.data.initial_state import ETH
from policies.hedging import Hedging, HedgingConfig

NOW, USD, UNIT = 1_700_000_000, 10**6, 10**8
FIRST, SECOND = ChainId(1), ChainId(2)
OWNER, FUNDS_ACCOUNT = b"\x0a" * 20, b"\x0b" * 20
NETWORK = NetworkSpec(
    b"n" * 32, 0, 500, FIRST,
    tuple(
        ChainSpec(chain, (("Perps", bytes([chain]) * 20),), (), ()) for chain in (FIRST, SECOND)
    ),
    b"", generation=GENERATION_2,
)  # fmt: skip
ACCOUNT = NETWORK.account(OWNER)
SELECTORS = {
    encode_call("Perps", name, *args)[:4]: name
    for name, args in {
        "markets": (), "fill_fee": (), "market": (ETH,), "skew": (ETH,),
        "credit": (ACCOUNT,), "exposure": (ACCOUNT,), "waiting": (ACCOUNT,),
    }.items()
}  # fmt: skip


class Venue:
    """A chain with a reference venue that answers as its ABI says."""

    def __init__(self, chain: ChainId) -> None:
        self.id, self.silent, self.waiting, self.limit = chain, False, 0, 10_000 * USD
        self.until, self.block = NOW + 3_600, 7

    async def head(self) -> Any:
        if self.silent:
            raise RemoteFault(f"chain {self.id}", Reason.ENDPOINT_DOWN, "gone")
        ref = SimpleNamespace(number=self.block, hash=b"h" * 32)
        return SimpleNamespace(ref=ref, timestamp=NOW)

    def _says(self, data: bytes) -> bytes:
        name, own = SELECTORS[data[:4]], data[4:36] == ACCOUNT
        values: Any = {
            "markets": ([ETH],),
            "fill_fee": (20_000,),
            "skew": (0,),
            "market": ((ETH, "0x" + "11" * 20, 60, 8, 50_000, 30_000, 500, 20_000, 0, 10**12, 0),),
            "credit": ((self.limit if own else 0, 1, self.until, 0),),
            "exposure": ((0, 0, 0),),
            "waiting": (self.waiting if own else 0,),
        }[name]
        entry = next(one for one in artifact("Perps").abi if one.get("name") == name)
        if name == "market":
            fields = len(entry["outputs"][0]["components"])
            values = ((*values[0], *[0] * (fields - len(values[0]))),)
        return encode([_type(one) for one in entry["outputs"]], values)

    async def calls(self, reads: list[Call], at: object) -> tuple[Simulation, ...]:
        return tuple(Simulation(True, self._says(one.data)) for one in reads)

    async def call(self, to: bytes, data: bytes, at: object) -> bytes:
        return self._says(data)


def _type(output: dict[str, Any]) -> str:
    if output["type"] == "tuple":
        return f"({','.join(_type(one) for one in output['components'])})"
    return str(output["type"])


class Seat:
    """The built-in policy, without a process of its own."""

    def __init__(self) -> None:
        self.views: list[MarketView] = []
        self._policy = Hedging(HedgingConfig(band=1_000 * USD, max_cost_ppm=100_000))

    async def run(self) -> None:
        await trio.sleep_forever()

    async def decide(self, view: MarketView) -> Any:
        self.views.append(view)
        return SimpleNamespace(decisions=self._policy.decide(view, b"")[0])


class Executor:
    """Takes every order; the venue has it at once."""

    mode = Mode.LIVE

    def __init__(self, chains: dict[ChainId, Venue]) -> None:
        self.sent: list[Any] = []
        self._chains = chains

    async def submit(self, intent: Any, *, settled: bool) -> Any:
        self.sent.append(intent)
        if intent.data[:4] == ORDER:
            self._chains[intent.chain].waiting = 1
        return SimpleNamespace(succeeded=True, status=SimpleNamespace(value="done"), detail="")


ORDER = encode_call("Perps", "order", 0, ETH, 1, False, 0)[:4]


def snapshot(number: int = 1, cut: int = 7) -> Any:
    """A basis that is four ether long on the first chain, and one short on the second."""
    return SimpleNamespace(
        number=number, cut={one: SimpleNamespace(number=cut) for one in (FIRST, SECOND)}
    )


def shown(seen: Any) -> MarketView:
    legs = [
        Leg(chain, bytes([chain]) * 20, ETH, PERP, size * UNIT, 0, 0)
        for chain, size in ((FIRST, 4), (SECOND, -1))
    ]
    return MarketView(
        seen.number,
        NOW * 1000,
        1,
        accounts=(Account(ACCOUNT, 0, 0, 0, 0, 0, pack_legs(legs)),),
        prices=(Price(ETH, 2_000 * 10**8, 8, 0),),
        gas=tuple(Gas(chain, 10**7, 2_000 * 10**8) for chain in (FIRST, SECOND)),
    )


def hedger(credit: int = 0) -> tuple[Hedger, dict[ChainId, Venue], Executor, Seat]:
    chains = {chain: Venue(chain) for chain in (FIRST, SECOND)}
    executor, seat = Executor(chains), Seat()
    made: Any = Hedger
    return (
        made(NETWORK, OWNER, FUNDS_ACCOUNT, seat, executor, chains, shown, credit),
        chains,
        executor,
        seat,
    )


def orders(executor: Executor) -> list[ChainId]:
    return [one.chain for one in executor.sent if one.data[:4] == ORDER]


async def test_an_order_is_placed_once_until_a_cut_shows_it(autojump_clock: object) -> None:
    one, chains, executor, seat = hedger()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        for number in range(5):
            one.on_final(snapshot(number))
            await trio.sleep(5)
        assert orders(executor) == [SECOND]
        waits = {row.chain: int(row.waiting) for row in seat.views[-1].venues}
        assert waits[SECOND] < 0 == waits[FIRST]
        assert "within its band" in one.status()["coins"][0]["says"]
        chains[SECOND].waiting, chains[SECOND].block = 0, 9  # filled, and the cut is not there yet
        await trio.sleep(5)
        one.on_final(snapshot(6, cut=8))
        await trio.sleep(5)
        assert orders(executor) == [SECOND]
        assert one.status()["trades"][0]["state"] == "filled"
        one.on_final(snapshot(7, cut=9))  # it is, and the position is as if nothing had been done
        await trio.sleep(5)
        assert len(orders(executor)) == 2
        nursery.cancel_scope.cancel()


async def test_a_chain_that_is_silent_is_not_traded_on(autojump_clock: object) -> None:
    one, chains, executor, seat = hedger()
    chains[SECOND].silent = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        one.on_final(snapshot())
        await trio.sleep(5)
        nursery.cancel_scope.cancel()
    assert {row.chain for row in seat.views[0].venues} == {FIRST}
    assert orders(executor) == [FIRST]


async def test_nothing_is_done_while_an_order_from_before_a_restart_waits(
    autojump_clock: object,
) -> None:
    one, chains, executor, seat = hedger()
    chains[FIRST].waiting = 1
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        one.on_final(snapshot())
        await trio.sleep(5)
        assert (seat.views, executor.sent) == ([], [])
        chains[FIRST].waiting = 0
        one.on_final(snapshot(2))
        await trio.sleep(5)
        nursery.cancel_scope.cancel()
    assert len(orders(executor)) == 1


async def test_credit_is_asked_for_before_it_ends(autojump_clock: object) -> None:
    one, chains, executor, _ = hedger(credit=20_000 * USD)
    chains[FIRST].limit, chains[SECOND].limit = 20_000 * USD, 20_000 * USD
    chains[SECOND].until = NOW + 60
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        for number in range(3):
            one.on_final(snapshot(number))
            await trio.sleep(5)
        nursery.cancel_scope.cancel()
    wanted = encode_call("Perps", "request_credit", 0, 20_000 * USD)
    asked = [(x.chain, x.data) for x in executor.sent if x.data[:4] == wanted[:4]]
    assert asked == [(SECOND, wanted)]


def test_a_node_without_a_word_shows_nothing() -> None:
    assert hedger()[0].status() == {"coins": [], "places": [], "trades": []}
