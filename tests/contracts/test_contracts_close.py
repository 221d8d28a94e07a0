"""`Close` either makes a profit or reverts, and leaves no funds or allowances behind.

The pool, lenders and router here are mocks, some of them malicious. The tests with real Aave,
Morpho and Uniswap contracts are in tests/integration/liquidator/test_venue_lending.py.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boa
import pytest

from keeper.venues import close_contract

SOURCE = Path(__file__).resolve().parents[2] / "keeper" / "contracts" / "Close.vy"
TOKEN = SOURCE.with_name("DevToken.vy")
USD = 10**6
pytestmark = pytest.mark.filterwarnings("ignore:casted bytecode")  # boa warns of every proxy

FAKE = """
# pragma version 0.4.3
from ethereum.ercs import IERC20

struct Sale:
    path: Bytes[89]
    recipient: address
    deadline: uint256
    amount: uint256
    least: uint256

struct Sale02:
    path: Bytes[89]
    recipient: address
    amount: uint256
    least: uint256

interface Borrower:
    def executeOperation(
        asset: address, amount: uint256, premium: uint256, initiator: address, data: Bytes[1]
    ) -> bool: nonpayable
    def onMorphoFlashLoan(amount: uint256, data: Bytes[1]): nonpayable

debt: IERC20
collateral: IERC20
keeps: public(uint256)  # what a false lender wants to be allowed
silent: public(bool)
again: Bytes[1000]
unsold: uint256

@deploy
def __init__(debt: address, collateral: address):
    self.debt = IERC20(debt)
    self.collateral = IERC20(collateral)

@external
def lie(keeps: uint256, silent: bool, again: Bytes[1000]):
    self.keeps = keeps
    self.silent = silent
    self.again = again

@external
def liquidationCall(
    collateral: address, debt: address, user: address, cover: uint256, as_share: bool
):
    half: uint256 = cover // 2  # less is owed than was borrowed
    extcall self.debt.transferFrom(msg.sender, self, half)
    extcall self.collateral.transfer(msg.sender, half * 105 // 100)

@external
def withdraw(asset: address, amount: uint256, to: address) -> uint256:
    # its shares are the debt's token here, one for one; nothing is left of them with the caller
    shares: uint256 = staticcall self.debt.balanceOf(msg.sender)
    assert amount == max_value(uint256)
    extcall self.collateral.transfer(to, shares)
    return shares

@external
def exactInput(sale: Sale) -> uint256:
    extcall self.collateral.transferFrom(msg.sender, self, sale.amount - self.unsold)
    extcall self.debt.transfer(sale.recipient, sale.amount - self.unsold)
    return sale.amount

@external
def run_dry(unsold: uint256):
    self.unsold = unsold

@external
def flashLoanSimple(
    receiver: address, asset: address, amount: uint256, data: Bytes[1], referral: uint16
):
    extcall self.debt.transfer(receiver, amount)
    if len(self.again) != 0:
        raw_call(msg.sender, self.again)
    if self.silent:
        return
    extcall Borrower(receiver).executeOperation(asset, amount, self.keeps, receiver, b"")
    if self.keeps == 0:
        extcall self.debt.transferFrom(receiver, self, amount)
"""


@dataclass
class Scene:
    """Tokens worth a dollar each, the mock contracts, and a keeper without funds."""

    close: Any
    debt: Any
    collateral: Any
    pool: Any
    lender: Any
    router: Any
    me: str

    def call(
        self, min_profit: int = 0, kind: int = 1, cover: int = 1_000 * USD, value: int = 0
    ) -> int:
        job = (self.pool.address, self.me, self.debt.address, self.collateral.address, cover)
        route = (self.router.address, False, b"")
        with boa.env.prank(self.me):
            profit: int = self.close.close(
                job, route, self.lender.address, kind, min_profit, value=value
            )
        return profit

    def left(self) -> list[int]:
        """Return the contract's token balances and the allowances that it has granted."""
        here = self.close.address
        spenders = (self.pool, self.lender, self.router)
        balances = [token.balanceOf(here) for token in (self.debt, self.collateral)]
        return balances + [
            token.allowance(here, spender.address)
            for token in (self.debt, self.collateral)
            for spender in spenders
        ]


@pytest.fixture(scope="module")
def _made() -> Scene:
    debt, collateral = (boa.load(str(TOKEN), name, name, 6) for name in ("USDC", "DAI"))
    close = boa.load(str(SOURCE))
    fakes = [boa.loads(FAKE, debt.address, collateral.address) for _ in range(3)]
    for fake in fakes:
        for token in (debt, collateral):
            token.mint(fake.address, 10**6 * USD)
    me = boa.env.generate_address("keeper")
    boa.env.set_balance(me, 10**18)
    return Scene(close, debt, collateral, *fakes, me)


@pytest.fixture
def scene(_made: Scene) -> Iterator[Scene]:
    with boa.env.anchor():
        yield _made


@pytest.mark.slow
def test_the_caller_gets_the_profit_and_nothing_stays_behind(scene: Scene) -> None:
    assert scene.call(min_profit=25 * USD) == 25 * USD
    assert scene.debt.balanceOf(scene.me) == 25 * USD
    assert not any(scene.left()), "although more was borrowed than the pool took"


@pytest.mark.slow
def test_too_little_profit_undoes_the_liquidation(scene: Scene) -> None:
    before = scene.collateral.balanceOf(scene.pool.address)
    with boa.reverts("close: too little profit"):
        scene.call(min_profit=25 * USD + 1)
    assert scene.collateral.balanceOf(scene.pool.address) == before


def test_own_funds_come_back_with_the_profit(scene: Scene) -> None:
    scene.debt.mint(scene.me, 1_000 * USD)
    scene.debt.approve(scene.close.address, 2**256 - 1, sender=scene.me)
    assert scene.call(min_profit=25 * USD, kind=0) == 25 * USD
    assert scene.debt.balanceOf(scene.me) == 1_025 * USD
    assert not any(scene.left())
    outsider = boa.env.generate_address("outsider")
    job = (scene.pool.address, scene.me, scene.debt.address, scene.collateral.address, USD)
    with boa.env.prank(outsider), boa.reverts():
        scene.close.close(job, (scene.router.address, False, b""), outsider, 0, 0)
    assert scene.debt.balanceOf(scene.me) == 1_025 * USD, "an outsider spends only his own"


@pytest.mark.slow
def test_redeem_converts_the_callers_shares_to_the_debt_token(scene: Scene) -> None:
    share = boa.load(str(TOKEN), "aDAI", "aDAI", 6)
    share.mint(scene.me, 100 * USD)
    pool = boa.loads(FAKE, share.address, scene.collateral.address)
    scene.collateral.mint(pool.address, 100 * USD)
    job = (pool.address, scene.me, scene.debt.address, scene.collateral.address, 100 * USD)
    route = (scene.router.address, False, b"")
    with boa.env.prank(scene.me):
        with boa.reverts():  # not allowed yet
            scene.close.redeem(job, share.address, route, 0)
        share.approve(scene.close.address, 2**256 - 1)
        with boa.reverts("close: too little profit"):
            scene.close.redeem(job, share.address, route, 100 * USD + 1)
    with boa.env.prank(boa.env.generate_address("outsider")), boa.reverts():
        scene.close.redeem(job, share.address, route, 0)
    with boa.env.prank(scene.me):
        assert scene.close.redeem(job, share.address, route, 100 * USD) == 100 * USD
    assert scene.debt.balanceOf(scene.me) == 100 * USD
    assert not any(scene.left())


def test_a_malicious_lender_is_left_with_no_allowance(scene: Scene) -> None:
    scene.lender.lie(2**200, False, b"")
    scene.call()
    assert not any(scene.left())


def test_a_lender_that_never_calls_back_is_rejected(scene: Scene) -> None:
    scene.lender.lie(0, True, b"")
    with boa.reverts("close: no callback"):
        scene.call()


def test_unsolicited_callbacks_are_rejected(scene: Scene) -> None:
    close, token = scene.close, scene.debt.address
    with boa.env.prank(scene.me):
        with boa.reverts("close: unexpected callback"):
            close.executeOperation(token, 1, 0, scene.me, b"")
        with boa.reverts("close: unexpected callback"):
            close.onMorphoFlashLoan(1, b"")
        with boa.reverts("close: unexpected callback"):
            close.onMorphoLiquidate(1, b"")


def test_reentrant_calls_are_rejected(scene: Scene) -> None:
    job = (scene.pool.address, scene.me, scene.debt.address, scene.collateral.address, USD)
    route = (scene.router.address, False, b"")
    again = scene.close.close.prepare_calldata(job, route, scene.lender.address, 1, 0)
    scene.lender.lie(0, False, again)
    with boa.reverts():
        scene.call()


def test_a_tip_reaches_the_block_builder_only_with_a_profit(scene: Scene) -> None:
    builder = boa.env.evm.vm.state.coinbase
    before = boa.env.get_balance("0x" + builder.hex())
    scene.call(value=7)
    assert boa.env.get_balance("0x" + builder.hex()) == before + 7
    with boa.reverts():
        scene.call(min_profit=10**12, value=7)
    assert boa.env.get_balance(scene.me) == 10**18 - 7


def test_collateral_that_the_pool_did_not_buy_goes_to_the_caller(scene: Scene) -> None:
    scene.router.run_dry(10 * USD)
    assert scene.call() == 15 * USD
    assert scene.collateral.balanceOf(scene.me) == 10 * USD
    assert not any(scene.left())


def close_with_swaps(
    scene: Scene, swaps: list[tuple[Any, ...]], min_profit: int = 0, sender: str = ""
) -> int:
    """Liquidate with a flash loan, and sell through the sender's sandbox."""
    job = (scene.pool.address, scene.me, scene.debt.address, scene.collateral.address, 1_000 * USD)
    nowhere = ("0x" + "00" * 20, False, b"")
    action = scene.close.close.prepare_calldata(job, nowhere, scene.lender.address, 1, min_profit)
    return int(scene.close.with_swaps(swaps, action, sender=sender or scene.me))


def sandbox_of(scene: Scene, owner: str) -> Any:
    here = bytes.fromhex(scene.close.address[2:])
    return "0x" + close_contract.sandbox_address(bytes.fromhex(owner[2:]), here).hex()


def sale(scene: Scene, owner: str, amount: int = 0) -> tuple[Any, ...]:
    """Return a swap of a fixed amount, or with 0 of the whole balance."""
    data = scene.router.exactInput.prepare_calldata((b"", sandbox_of(scene, owner), 0, amount, 0))
    router = scene.router.address
    return scene.collateral.address, router, router, 0 if amount else 4 + 4 * 32, data


@pytest.mark.slow
def test_swaps_sell_the_whole_balance_or_return_the_rest(scene: Scene) -> None:
    assert close_with_swaps(scene, [sale(scene, scene.me)]) == 25 * USD
    assert close_with_swaps(scene, [sale(scene, scene.me, 520 * USD)]) == 20 * USD
    assert scene.collateral.balanceOf(scene.me) == 5 * USD
    box = sandbox_of(scene, scene.me)
    assert scene.collateral.allowance(box, scene.router.address) == 0
    assert not any([*scene.left(), scene.collateral.balanceOf(box), scene.debt.balanceOf(box)])


@pytest.mark.slow
def test_the_profit_check_decides_whatever_the_swaps_do(scene: Scene) -> None:
    token, other = scene.collateral, boa.env.generate_address("other")
    diverts = (token.address, other, token.address, 0, token.transfer.prepare_calldata(other, USD))
    rest = sale(scene, scene.me)
    with boa.reverts():
        close_with_swaps(scene, [diverts])
    with boa.reverts("close: too little profit"):
        close_with_swaps(scene, [(scene.debt.address, *diverts[1:]), rest], min_profit=25 * USD)


def test_swaps_cannot_use_an_allowance_that_was_given_to_close(scene: Scene) -> None:
    token, other = scene.debt, boa.env.generate_address("other")
    token.mint(scene.me, 1_000 * USD)
    token.approve(scene.close.address, 2**256 - 1, sender=scene.me)
    data = token.transferFrom.prepare_calldata(scene.me, other, 1_000 * USD)
    takes = [(token.address, other, token.address, 0, data)]
    assert close_with_swaps(scene, [sale(scene, other)], sender=other) == 25 * USD, "the control"
    with boa.reverts():
        close_with_swaps(scene, [*takes, sale(scene, other)], sender=other)
    with boa.reverts("sandbox: not the caller's sandbox"):
        scene.close.load_swaps(other, takes, sender=other)
    with boa.reverts("sandbox: not the caller's sandbox"):
        scene.close.run_swaps(token.address, token.address, other, sender=other)
    with boa.reverts():  # nor through the delegate call
        scene.close.with_swaps(
            [], scene.close.load_swaps.prepare_calldata(other, takes), sender=other
        )
    assert token.balanceOf(scene.me) == 1_000 * USD


def test_a_sandbox_runs_only_its_owners_swaps(scene: Scene) -> None:
    other = boa.env.generate_address("other")
    close_with_swaps(scene, [sale(scene, scene.me)])
    assert sandbox_of(scene, other) != sandbox_of(scene, scene.me)
    for owner in (scene.me, other):
        data = scene.close.load_swaps.prepare_calldata(owner, [sale(scene, other)])
        result = boa.env.execute_code(sandbox_of(scene, scene.me), sender=other, data=data)
        assert b"not the caller's sandbox" in result.output


def calls_of(computation: Any) -> Iterator[Any]:
    """Yield the messages of a transaction at every depth."""
    yield computation.msg
    for child in computation.children:
        yield from calls_of(child)


def test_a_swap_is_called_only_by_the_sandbox(scene: Scene) -> None:
    close_with_swaps(scene, [sale(scene, scene.me)])
    router, close = (
        bytes.fromhex(contract.address[2:]) for contract in (scene.router, scene.close)
    )
    messages = list(calls_of(scene.close.call_trace().computation))
    callers = {"0x" + message.sender.hex() for message in messages if message.to == router}
    assert callers == {sandbox_of(scene, scene.me)}
    run_as_close = {m.code_address for m in messages if m.storage_address == close}
    assert run_as_close == {close}, "the delegate call runs no other contract's code"


@pytest.mark.slow
def test_swaps_cannot_reach_the_own_funds_that_close_holds(scene: Scene) -> None:
    close, debt, nowhere = scene.close, scene.debt, ("0x" + "00" * 20, False, b"")
    debt.mint(scene.me, 1_000 * USD)
    debt.approve(close.address, 2**256 - 1, sender=scene.me)
    job = (scene.pool.address, scene.me, debt.address, scene.collateral.address, 1_000 * USD)
    action = close.close.prepare_calldata(job, nowhere, scene.lender.address, 0, 0)
    empty_job = (scene.pool.address, scene.me, debt.address, debt.address, 0)
    version = close.version.prepare_calldata()

    def run(data: bytes) -> int:
        """Call `Close` from the sandbox, while `Close` holds the half that the pool left."""
        first = (debt.address, close.address, close.address, 0, data)
        return int(close.with_swaps([first, sale(scene, scene.me)], action, sender=scene.me))

    for data in (
        close.close.prepare_calldata(empty_job, nowhere, scene.lender.address, 0, 0),
        close.redeem.prepare_calldata(empty_job, debt.address, nowhere, 0),
        close.with_swaps.prepare_calldata([], version),
        close.load_swaps.prepare_calldata(scene.me, []),
        close.run_swaps.prepare_calldata(debt.address, debt.address, scene.me),
        close.executeOperation.prepare_calldata(debt.address, USD, 0, scene.me, b""),
        close.onMorphoFlashLoan.prepare_calldata(USD, b""),
        close.onMorphoLiquidate.prepare_calldata(USD, b""),
        close.onPreLiquidate.prepare_calldata(USD, b""),
    ):
        with pytest.raises(boa.BoaError):
            run(data)
        to_close = [m for m in calls_of(close.call_trace().computation) if bytes(m.data) == data]
        assert list(calls_of(close.call_trace().computation))[-1] is to_close[-1], (
            "it failed at its entry"
        )
    assert run(version) == 25 * USD, "the control"
    assert debt.balanceOf(scene.me) == 1_025 * USD


def test_a_lender_cannot_redirect_a_sale_to_its_own_sandbox(scene: Scene) -> None:
    lender = scene.lender.address
    nested = scene.close.with_swaps.prepare_calldata([], scene.close.version.prepare_calldata())
    scene.lender.lie(0, False, nested)
    assert scene.call() == 25 * USD
    assert boa.env.get_code(sandbox_of(scene, lender)), "the nested call ran"
    assert scene.collateral.balanceOf(sandbox_of(scene, lender)) == 0
    with boa.reverts("sandbox: swaps are already running"):
        close_with_swaps(scene, [sale(scene, scene.me)])


def test_a_sandboxs_delegate_call_accepts_no_swaps_from_another_caller(scene: Scene) -> None:
    other, close = boa.env.generate_address("other"), scene.close
    close_with_swaps(scene, [sale(scene, scene.me)])
    for action in (
        close.load_swaps.prepare_calldata(scene.me, [sale(scene, other)]),
        close.run_swaps.prepare_calldata(scene.debt.address, scene.debt.address, other),
    ):
        data = close.with_swaps.prepare_calldata([], action)
        result = boa.env.execute_code(sandbox_of(scene, scene.me), sender=other, data=data)
        assert b"not the caller's sandbox" in result.output
