"""The consensus and policy constants of each supported chain of the Bitcoin family.

Amounts are in the smallest unit (10⁻⁸), sizes in virtual bytes and times in seconds. Block and
transaction ids are in hashing order; daemons and block explorers show them reversed.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final


def sha256d(data: bytes) -> bytes:
    """Return SHA-256 of SHA-256."""
    return hashlib.sha256(hashlib.sha256(data).digest()).digest()


def scrypt(header: bytes) -> bytes:
    """Return Litecoin's work hash of a header."""
    return hashlib.scrypt(header, salt=header, n=1024, r=1, p=1, dklen=32)


@dataclass(frozen=True, slots=True)
class BitcoinNetwork:
    """The rules of one chain.

    Args:
        name: its name in `network.json`.
        prefix: the human-readable part of its bech32 addresses.
        genesis: the first header, 80 bytes.
        work_hash: the proof-of-work hash of a header.
        pow_limit: the maximum (easiest) target.
        spacing_s: the target block interval.
        litecoin_retarget: retargeting measures 2016 intervals instead of Bitcoin's 2015, and halves
            a large target first to avoid an overflow.
        reward, halving: the first block subsidy, and the number of blocks until it halves.
        credit_from: the number of confirmations from which a deposit counts as collateral.
        dust: the smallest taproot output that nodes relay.
        supports_rbf: nodes accept replace-by-fee. Otherwise only a child transaction raises the
            fee.
        stress_rate: the highest expected fee rate per virtual byte, which an account must afford.
        retargets: whether the difficulty changes at all.
        min_step: the lower bound of `credit_step`.
        min_deposit: the smallest deposit that counts, and the smallest payment worth its fee.
        segwit_height: the first block whose witnesses are committed to (BIP141).
        mweb: blocks may end with the transaction of Litecoin's extension block.
        bip94: testnet4's rules for minimum-difficulty blocks, retargeting and time warps.
    """

    name: str
    prefix: str
    genesis: bytes
    work_hash: Callable[[bytes], bytes]
    pow_limit: int
    spacing_s: int
    litecoin_retarget: bool
    reward: int
    halving: int
    credit_from: int
    dust: int
    supports_rbf: bool
    stress_rate: int
    retargets: bool = True
    min_step: int = 0
    min_deposit: int = 100_000
    segwit_height: int = 0
    mweb: bool = False
    bip94: bool = False

    @property
    def genesis_id(self) -> bytes:
        """The id of the first block."""
        return sha256d(self.genesis)

    def subsidy(self, height: int) -> int:
        """Return the block subsidy at a height."""
        return self.reward >> min(height // self.halving, 63)

    def credit_step(self, height: int) -> int:
        """Return how much more of a block's deposits counts as collateral with each confirmation.

        It is half the subsidy, which a miner who reorganises the block would give up.
        """
        return max(self.subsidy(height) // 2, self.min_step)


def _genesis(root: str, time: int, bits: int, nonce: int) -> bytes:
    numbers = b"".join(n.to_bytes(4, "little") for n in (time, bits, nonce))
    return (1).to_bytes(4, "little") + bytes(32) + bytes.fromhex(root)[::-1] + numbers


_BITCOIN_ROOT = "4a5e1e4baab89f3a32518a88c31bc87f618f76673e2cc77ab2127b7afdeda33b"
_TESTNET4_ROOT = "7aa0a7ae1e223414cb807e40cd57e667b718e42aaf9306db9102fe28912b7b4e"
_LITECOIN_ROOT = "97ddfbbae6be97fd6cdf3e7ca13232a3afff2353e29badfab7f73011edd4ced9"


_BITCOIN = BitcoinNetwork(
    "bitcoin",
    "bc",
    _genesis(_BITCOIN_ROOT, 1231006505, 0x1D00FFFF, 2083236893),
    sha256d,
    (1 << 224) - 1,
    spacing_s=600,
    litecoin_retarget=False,
    reward=50 * 10**8,
    halving=210_000,
    credit_from=3,
    dust=330,
    supports_rbf=True,
    stress_rate=200,
    segwit_height=481_824,
)
_LITECOIN = BitcoinNetwork(
    "litecoin",
    "ltc",
    _genesis(_LITECOIN_ROOT, 1317972665, 0x1E0FFFF0, 2084524493),
    scrypt,
    (1 << 236) - 1,
    spacing_s=150,
    litecoin_retarget=True,
    reward=50 * 10**8,
    halving=840_000,
    credit_from=12,
    dust=3_300,
    supports_rbf=False,
    stress_rate=100,
    segwit_height=1_201_536,
    mweb=True,
)


def _regtest(main: BitcoinNetwork, prefix: str, root: str, nonce: int) -> BitcoinNetwork:
    return replace(
        main,
        name=f"{main.name}-regtest",
        prefix=prefix,
        genesis=_genesis(root, 1296688602, 0x207FFFFF, nonce),
        pow_limit=(1 << 255) - 1,
        halving=150,
        min_step=25 * 10**8,
        retargets=False,
        segwit_height=1,
    )


NETWORKS: Final = {
    network.name: network
    for network in (
        _BITCOIN,
        _regtest(_BITCOIN, "bcrt", _BITCOIN_ROOT, 2),
        replace(
            _BITCOIN,
            name="bitcoin-signet",
            prefix="tb",
            genesis=_genesis(_BITCOIN_ROOT, 1598918400, 0x1E0377AE, 52613770),
            pow_limit=0x0377AE << 216,
            segwit_height=1,
        ),
        replace(
            _BITCOIN,
            name="bitcoin-testnet4",
            prefix="tb",
            genesis=_genesis(_TESTNET4_ROOT, 1714777860, 0x1D00FFFF, 393743547),
            segwit_height=1,
            bip94=True,
        ),
        _LITECOIN,
        replace(_regtest(_LITECOIN, "rltc", _LITECOIN_ROOT, 0), credit_from=1),
    )
}
"""The supported chains by name."""
