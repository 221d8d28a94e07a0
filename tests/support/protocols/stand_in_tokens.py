"""The Vyper sources of stand-in vaults and wrappers, and their compiler."""

from functools import cache
from typing import Any

from vyper import compile_code

SHARE = """
# pragma version 0.4.3
# A token that is worth one WETH: an ERC-4626 vault (0), an ERC20Wrapper (1), or neither (2).
interface Token:
    def mint(to: address, amount: uint256): nonpayable

decimals: public(constant(uint8)) = 18
symbol: public(constant(String[8])) = "SHARE"
totalSupply: public(uint256)
balanceOf: public(HashMap[address, uint256])
allowance: public(HashMap[address, HashMap[address, uint256]])
inner: address
kind: uint256

@deploy
def __init__(inner: address, kind: uint256):
    self.inner = inner
    self.kind = kind

@external
def mint(to: address, amount: uint256):
    self.balanceOf[to] += amount

@external
def approve(spender: address, amount: uint256) -> bool:
    self.allowance[msg.sender][spender] = amount
    return True

@external
def transfer(to: address, amount: uint256) -> bool:
    self.balanceOf[msg.sender] -= amount
    self.balanceOf[to] += amount
    return True

@external
def transferFrom(owner: address, to: address, amount: uint256) -> bool:
    self.allowance[owner][msg.sender] -= amount
    self.balanceOf[owner] -= amount
    self.balanceOf[to] += amount
    return True

@external
@view
def asset() -> address:
    assert self.kind == 0
    return self.inner

@external
@view
def previewRedeem(shares: uint256) -> uint256:
    return shares

@external
def redeem(shares: uint256, to: address, owner: address) -> uint256:
    assert self.kind == 0 and owner == msg.sender
    self.balanceOf[owner] -= shares
    extcall Token(self.inner).mint(to, shares)
    return shares

@external
@view
def underlying() -> address:
    assert self.kind == 1
    return self.inner

@external
def withdrawTo(to: address, amount: uint256) -> bool:
    assert self.kind == 1
    self.balanceOf[msg.sender] -= amount
    extcall Token(self.inner).mint(to, amount)
    return True

@external
def trade(amount: uint256, bought: address, proceeds: uint256):
    self.allowance[msg.sender][self] -= amount
    self.balanceOf[msg.sender] -= amount
    extcall Token(bought).mint(msg.sender, proceeds)
"""

VAULT_V2 = """
# pragma version 0.4.3
# As in Morpho's Vault V2, `maxWithdraw` is 0, and `withdraw` reverts beyond the liquidity.
from ethereum.ercs import IERC20
asset: public(address)
liquidityAdapter: public(address)
maxWithdraw: public(HashMap[address, uint256])
balanceOf: public(HashMap[address, uint256])
allowance: public(HashMap[address, HashMap[address, uint256]])

@deploy
def __init__(asset: address, owner: address, shares: uint256):
    self.asset = asset
    self.balanceOf[owner] = shares

@external
def approve(spender: address, shares: uint256):
    self.allowance[msg.sender][spender] = shares

@external
@view
def convertToAssets(shares: uint256) -> uint256:
    return shares

@external
def withdraw(assets: uint256, receiver: address, owner: address) -> uint256:
    self.allowance[owner][msg.sender] -= assets
    self.balanceOf[owner] -= assets
    extcall IERC20(self.asset).transfer(receiver, assets)
    return assets
"""
BUSY_VAULT = (
    VAULT_V2.partition("@external\ndef withdraw")[0]
    + """
# As in MetaMorpho, a withdrawal is expensive, and takes more when mined than its estimate showed.
used: uint256[2]

@external
def set_gas(always: uint256, when_mined: uint256):
    self.used = [always, when_mined]

@external
def withdraw(assets: uint256, receiver: address, owner: address) -> uint256:
    gas: uint256 = self.used[0] + (self.used[1] if tx.gasprice > block.basefee else 0)
    for slot: uint256 in range(gas // 2_200, bound=5_000):
        assert self.maxWithdraw[convert(slot, address)] == 0
    if msg.sender != owner:
        self.allowance[owner][msg.sender] -= assets
    self.balanceOf[owner] -= assets
    extcall IERC20(self.asset).transfer(receiver, assets)
    return assets
"""
)


@cache
def compiled(source: str) -> tuple[Any, str]:
    """Return the ABI and creation code of a Vyper source."""
    code = compile_code(source, output_formats=("abi", "bytecode"))
    return code["abi"], code["bytecode"]
