"""Members of a FROST group in two implementations that take the same orders.

`RustMembers` runs the Zcash Foundation's crates, and `OwnMembers` runs `p2p.frost`. Orders and
answers hold only the encodings of RFC 9591, as hexadecimal text, so members share no computation.
Each answer has the CPU time of its order, including decoding. `rust/src/main.rs` is the
counterpart of `OwnMembers`.
"""

import os
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Protocol

from keeper.chain.bitcoin.vault import tap_tweak
from p2p.frost.aggregate import Culprits, Signature, aggregate
from p2p.frost.dkg import Blame, Participant, Round1Package
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.round1 import SigningCommitments, SigningNonces, generate_nonces
from p2p.frost.round2 import SignatureShare, SigningPackage, SigningSession, sign
from p2p.frost.suite import Identifier, Suite
from p2p.frost.tweak import tweaked_group, tweaked_share
from tests.support.peers.built_peer import CACHE, LineProcess, build

Json = dict[str, Any]


class Members(Protocol):
    """The members of one group that one implementation plays."""

    def load(self, keys: Iterable[KeyShare]) -> None:
        """Take over the members that hold these key shares."""
        ...

    def ask(self, command: str, **order: Any) -> Json:
        """Return the answer to an order. A refusal has the key `culprits`."""
        ...


def name(identifier: int) -> str:
    """Return an identifier as orders hold it."""
    return f"{identifier:064x}"


def public_part(group: GroupKey) -> Json:
    """Return a group key as orders hold it."""
    verifying = {name(i): point.raw.hex() for i, point in group.verifying_shares.items()}
    return {"key": group.verifying_key.raw.hex(), "verifying": verifying}


def program() -> Path:
    """Return the executable of the Rust members; the first build takes minutes."""
    target = CACHE / "rust"
    command = "cargo", "build", "--release", "--locked", "--target-dir", str(target)
    return build(Path(__file__).with_suffix(""), command, target / "release" / "frost-peer")


class RustMembers(LineProcess):
    """Implements `Members` with the crates `frost-secp256k1` and `frost-secp256k1-tr`."""

    def __init__(self, suite: Suite) -> None:
        super().__init__(program())
        self._suite = suite

    def load(self, keys: Iterable[KeyShare]) -> None:
        """Take over the members that hold these key shares."""
        shares = list(keys)
        secrets = {name(key.identifier): key.signing_share.reveal().hex() for key in shares}
        group = shares[0].group
        self.ask("load", min=group.min_signers, secrets=secrets, **public_part(group))

    def ask(self, command: str, **order: Any) -> Json:
        """Return the answer to an order."""
        self.tell(suite=self._suite.name, command=command, **order)
        return self.read()


class OwnMembers:
    """Implements `Members` with `p2p.frost`."""

    def __init__(self, suite: Suite) -> None:
        self._suite = suite
        self._curve = suite.group
        self._group: GroupKey | None = None
        self._keys: dict[Identifier, KeyShare] = {}
        self._nonces: dict[Identifier, SigningNonces] = {}
        self._participants: dict[Identifier, Participant] = {}

    def load(self, keys: Iterable[KeyShare]) -> None:
        """Take over the members that hold these key shares."""
        for key in keys:
            self._keys[key.identifier] = key
            self._group = key.group

    def ask(self, command: str, **order: Any) -> Json:
        """Return the answer to an order."""
        obey: Callable[[Json], Json] = getattr(self, f"_{command}")
        start_s = time.process_time()
        return obey(order) | {"cpu": time.process_time() - start_s}

    def _commit(self, order: Json) -> Json:
        member = _identifier(order["member"])
        nonces = self._nonces[member] = generate_nonces(self._keys[member], os.urandom)
        points = nonces.commitments
        return {"commitments": [points.hiding.raw.hex(), points.binding.raw.hex()]}

    def _session(self, group: GroupKey, order: Json) -> SigningSession:
        decode = self._curve.decode
        commitments = tuple(
            SigningCommitments(i, decode(bytes.fromhex(hiding)), decode(bytes.fromhex(binding)))
            for i, (hiding, binding) in _by_identifier(order["commitments"])
        )
        return SigningSession(group, SigningPackage(bytes.fromhex(order["message"]), commitments))

    def _sign(self, order: Json) -> Json:
        member = _identifier(order["member"])
        key = self._keys[member]
        if tweaks := _tweaks(key.group, order):
            key = tweaked_share(key, tweaked_group(key.group, tweaks), tweaks)
        share = sign(self._session(key.group, order), key, self._nonces.pop(member))
        return {"share": self._curve.encode_scalar(share.z).hex()}

    def _aggregate(self, order: Json) -> Json:
        group = self._group
        assert group is not None
        if tweaks := _tweaks(group, order):
            group = tweaked_group(group, tweaks)
        shares = {
            i: SignatureShare(i, self._curve.decode_scalar(bytes.fromhex(share)))
            for i, share in _by_identifier(order["shares"])
        }
        session = self._session(group, order)
        result = aggregate(session, shares)
        if isinstance(result, Culprits):
            return {"culprits": [name(i) for i in result.identifiers]}
        parity = session.group_commitment.raw[0]
        return {"signature": result.encode().hex(), "nonce_parity": parity}

    def _part1(self, order: Json) -> Json:
        member = _identifier(order["member"])
        members = [_identifier(text) for text in order["members"]]
        participant = Participant(self._suite, member, members, order["min"], os.urandom)
        self._participants[member] = participant
        package = participant.round1()
        points = [point.raw.hex() for point in package.commitment]
        return {"commitment": points, "proof": package.proof_of_knowledge.encode().hex()}

    def _part2(self, order: Json) -> Json:
        packages = {
            i: Round1Package(
                i,
                tuple(self._curve.decode(bytes.fromhex(point)) for point in package["commitment"]),
                Signature.decode(self._suite, bytes.fromhex(package["proof"])),
            )
            for i, package in _by_identifier(order["packages"])
        }
        shares = self._participants[_identifier(order["member"])].round2(packages)
        if isinstance(shares, Blame):
            return {"culprits": [name(i) for i, _ in shares.faults]}
        return {"shares": {name(i): share.reveal().hex() for i, share in shares.items()}}

    def _part3(self, order: Json) -> Json:
        member = _identifier(order["member"])
        shares = {
            i: self._curve.secret(bytes.fromhex(share))
            for i, share in _by_identifier(order["shares"])
        }
        key = self._participants.pop(member).finalize(shares)
        if isinstance(key, Blame):
            return {"culprits": [name(i) for i, _ in key.faults]}
        self.load([key])
        return public_part(key.group)


def _identifier(text: str) -> Identifier:
    return Identifier(int(text, 16))


def _by_identifier(values: Mapping[str, Any]) -> list[tuple[Identifier, Any]]:
    return [(_identifier(text), values[text]) for text in sorted(values)]


def _tweaks(group: GroupKey, order: Json) -> tuple[int, ...]:
    root = order.get("root")
    return () if root is None else (tap_tweak(group.x_only, bytes.fromhex(root)),)
