"""A lending plug-in's bug becomes the error of its own market."""

from types import SimpleNamespace

import pytest

from keeper.bridges.port import BridgeCall
from keeper.common.errors import ConfigError
from keeper.common.sections import Section
from keeper.venues import settings
from keeper.venues.kinds import Kind
from keeper.venues.loans import protocols
from keeper.venues.loans.market import LendingProtocol, read_position
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.protocols.stub_lenders import ALICE, BOB, POOL, StubChain

DEBT = TokenPosition(BOB, "USDC", 6, 1, 10**8)
POSITION = Position(ALICE, 1, 2_000_000, (DEBT,), ())


def bug(*_):
    raise KeyError("bug")


@pytest.fixture
def plug_in(monkeypatch):
    def install(**changes):
        async def refresh(*_):
            return False

        members = {"contract": POOL, "liquidation_topic": b"", "native_price": 0}
        members |= {"refresh": refresh, "reads": lambda _: [], "positions": lambda *_: [POSITION]}
        lending = LendingProtocol(lambda *_: SimpleNamespace(**members | changes), bug)
        kind = Kind.declared(Section, lambda *_: None, None, "a test", lending)
        for module in (protocols, settings):
            monkeypatch.setattr(module, "kind_of", lambda _: kind)
        return protocols.lending_protocol("mine")

    return install


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        *(({name: bug}, "failed: KeyError") for name in ("refresh", "reads", "positions")),
        ({"positions": lambda *_: []}, "did not return one position per owner"),
        ({"positions": lambda *_: [None]}, "did not return one position per owner"),
    ],
)
async def test_a_failed_reading_names_the_plug_in(plug_in, changes, cause):
    assert await read_position(plug_in().open(None, StubChain(), b""), ALICE) == POSITION
    with pytest.raises(ValueError, match=f"the plug-in mine {cause}"):
        await read_position(plug_in(**changes).open(None, StubChain(), b""), ALICE)


async def test_a_repayment_goes_only_to_the_contract_of_the_debt(plug_in):
    protocol = plug_in(repay=lambda *_: BridgeCall(1, BOB, b""))
    with pytest.raises(ValueError, match="must repay at the debt's `contract`"):
        protocol.open(None, StubChain(), b"").repay(ALICE, DEBT, 1, None)
    with pytest.raises(ValueError, match="failed: KeyError"):
        await protocol.tokens(None, StubChain(), ())


def test_a_kind_without_a_liquidator_says_so(plug_in):
    plug_in()
    with pytest.raises(ConfigError, match="only guards loans; set liquidate = false"):
        settings.venues_of({"it": {"kind": "mine", "chain": 1}}, "keeper.toml")


def test_a_kind_without_loans_has_no_protocol():
    assert protocols.lending_protocol("perp_v2") is None
