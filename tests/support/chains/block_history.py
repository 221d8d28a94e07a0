"""The address of the history contract, derived from the deployment transaction of EIP-2935."""

from keeper.common.hashing import keccak

_DEPLOYER = bytes.fromhex("3462413Af4609098e1E27A490f554f260213D685")
HISTORY = "0x" + keccak(b"\xd6\x94" + _DEPLOYER + b"\x80")[12:].hex()  # RLP of (deployer, nonce 0)
