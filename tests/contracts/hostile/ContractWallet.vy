# pragma version 0.4.3
"""A wallet that accepts any signature of a digest that it has approved (ERC-1271), like a Safe."""

approved: HashMap[bytes32, bool]


@external
def approve_digest(digest: bytes32):
    self.approved[digest] = True


@external
@view
def isValidSignature(digest: bytes32, signature: Bytes[2048]) -> bytes4:
    return 0x1626ba7e if self.approved[digest] and len(signature) != 0 else 0xffffffff
