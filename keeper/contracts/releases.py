"""The contract versions that this release deploys and proves, and a check of deployed code.

Deployed Vyper code is the compiled runtime code followed by the constructor's immutable values.
Members and the client also serve earlier versions (keeper/settings/contract_versions.py).
"""

from keeper.contracts import artifact

CURRENT_VERSION = 7
PROVEN_VERSIONS = (6, CURRENT_VERSION)
CHANGED_SINCE_6 = frozenset({"Awards", "Bonds", "Breaker", "Perps", "Rounds", "Vault"})
"""artifacts/version_6 has the released creation code and the constructor of these contracts."""


def artifact_name(name: str, version: int) -> str:
    """Return the artifact with a contract's creation code in one of `PROVEN_VERSIONS`."""
    return f"version_6/{name}" if version == 6 and name in CHANGED_SINCE_6 else name


def _cbor_head(data: bytes, at: int) -> tuple[int, int]:
    """Return the value or length in the CBOR head at an offset, and the offset after that head."""
    inline = data[at] & 31
    if inline < 24:
        return inline, at + 1
    end = at + 1 + (1 << (inline - 24))
    return int.from_bytes(data[at + 1 : end], "big"), end


def runtime_layout(creation: bytes) -> tuple[bytes, int]:
    """Return the runtime code in Vyper creation code, and the size of its immutables.

    The compiler ends creation code with the CBOR list (source hash, code size, sizes of the data
    sections, size of the immutables, version) and two bytes that hold the length of this trailer.
    """
    end = len(creation) - int.from_bytes(creation[-2:], "big")
    hash_length, at = _cbor_head(creation, end + 1)
    length, at = _cbor_head(creation, at + hash_length)
    sections, at = _cbor_head(creation, at)
    for _ in range(sections):
        at = _cbor_head(creation, at)[1]  # the code size includes the data sections
    return creation[end - length : end], _cbor_head(creation, at)[0]


def is_released(name: str, code: bytes, version: int = CURRENT_VERSION) -> bool:
    """Return whether deployed code is the released contract of that name, with any arguments."""
    runtime, immutables = runtime_layout(artifact(artifact_name(name, version)).bytecode)
    return len(code) == len(runtime) + immutables and code.startswith(runtime)
