"""The campaign's key thief: it forges every kind of leaf, with plausible and with extreme values.

It knows only the fields of each leaf. A field gets an extreme value of its type, or a value that
suits its name, so that some forgeries pass the contracts' checks.
"""

from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from keeper.common.abi import word
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import abi_hash, keccak
from keeper.contracts import encode_call, leaves
from keeper.contracts.calls import decision_call, execute
from keeper.contracts.order import filled_event, unfilled_event
from keeper.contracts.port import Call
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.intents import orders
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import exits, queued_leaves
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.clearing.challenge import challenge_call
from keeper.snapshot.clearing.veto import STOP_TYPE_HASH
from keeper.snapshot.competition.decisions import HEALED_TYPE_HASH
from keeper.snapshot.decisions import CutBlock, Decision
from keeper.snapshot.forgery import BLOCK_RELEASES_S
from tests.support.campaign.chains import CAP, HOUR
from tests.support.campaign.committee import group_key, x_of
from tests.support.campaign.insurance import FUND
from tests.support.campaign.invariants import require
from tests.support.contracts import E8, ETH_USD, NETWORK, make_seal

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

NOTICE_S = HOUR
"""After its first use a stolen key works no longer than this on a chain that makes blocks."""
TYPED = {
    "Award": (leaves.AWARD_WITH_PRICE_LEAF, "Awards"),
    "BreakerChange": (leaves.BREAKER_CHANGE, "Breaker"),
    "Credit": (leaves.CREDIT_LEAF, "Perps"),
    "FlowOutcome": (leaves.FLOW_OUTCOME, "Escrow"),
    "Penalty": (leaves.PENALTY_LEAF, "Bonds"),
    "Release": (leaves.RELEASE_LEAF, "Vault"),
    "Transfer": (leaves.TRANSFER_LEAF, "Vault"),
}
KINDS = (*TYPED, "Attestation", "Filled", "Opening", "Stay", "Stop", "Unfilled")


class Thief:
    """Steals the group key of an epoch and uses it until every chain has revoked it."""

    def __init__(self, run: Campaign) -> None:
        self.run, self.epoch, self._accepted = run, 0, set[bytes]()
        self.blocked_until = Counter[bytes]()
        """Account → until when keepers may refuse its withdrawals, because a forgery named it."""

    def steal(self, at: int, actor: str, *, with_false_header: bool = False) -> None:
        """Use the current key for a few kinds of leaves, so that no kind hides behind another."""
        run, draw = self.run, self.run.random
        if any(run.council.epoch in chain.revoked for chain in run.chains):
            return
        self.epoch, self._accepted = run.council.epoch, set()
        run.counts["thefts"] += 1
        kinds, used, worked = draw.sample(KINDS, draw.randint(1, 4)), False, [0, 0]
        if with_false_header and not run.chains[at].halted:
            used = self._false_header(at)
        while any(self.epoch not in chain.revoked for chain in run.chains):
            at, before = draw.randrange(2), run.now
            used |= sum(self.forge(at, draw.choice(kinds)) for _ in range(6)) > 0
            if "Transfer" in kinds:
                used |= self.cash_out(at, actor)
            if not used:
                kinds = draw.sample(KINDS, 3)
            self._usurp(at)
            if run.standby:
                run.standby.forge(self.epoch)
            run.disturbed = run.now
            run.let_pass(draw.choice([12, 300]))
            used &= not self._accepted <= run.sealed.keys()
            for at, chain in enumerate(run.chains):
                if used and self.epoch not in chain.revoked:
                    passed = 0 if any(other.halted for other in run.chains) else run.now - before
                    worked[at] += passed
                    chain.exposed_s += (run.now - before) * (not chain.halted)
                    require(
                        worked[at] <= NOTICE_S, "revocation", f"a key that forges {kinds} works"
                    )

    def cash_out(self, at: int, actor: str) -> bool:
        """Take the thief's balance out, by forged releases and by an exit that began long ago."""
        run, used = self.run, False
        env, thief = run.chains[at].env, run.id("thief")
        for _ in range(3 * bool(self.epoch)):
            amount = run.balance(at, thief) // run.random.randint(1, 2)
            if amount and not run.ask(at, "thief", amount):
                nonce = int(env.call("Vault", "request_nonce", thief).value)
                fields = (thief, env.at["DevToken"], amount, env.actor("thief"), nonce, 2**40)
                used |= self._typed(at, "Release", fields)
        run.leave(at, "thief")
        return used

    def forge(self, at: int, kind: str) -> bool:
        """Send one leaf of a kind; return whether a contract accepted a forgery."""
        if self.run.chains[at].halted:
            return False
        if kind == "Opening":
            return self._open(at)
        if kind not in TYPED:
            return self._evidence(at, kind)
        leaf, contract = TYPED[kind]
        if contract not in self.run.chains[at].env.at:
            return False
        fields: dict[str, Any] = {}
        extreme = 1.5 / len(leaf.types)
        for name, type_ in zip(leaf.names, leaf.types, strict=True):
            odd = self.run.random.random() < extreme
            fields[name] = self._extreme(type_) if odd else self._plausible(at, kind, name, fields)
        return self._typed(at, kind, tuple(fields.values()))

    def _open(self, at: int) -> bool:
        """Lock an opening far beyond the pool's credit with a forged credit, and commit it."""
        run, env = self.run, self.run.chains[at].env
        nonce = self._next_nonce(at, "Credit", {"account": run.id("thief")})
        if not self._typed(at, "Credit", (run.id("thief"), 10**15, nonce, env.now + HOUR)):
            return False
        parties = (env.chain, env.at["Escrow"], env.actor("thief"), bytes(20))
        leg = (0, *parties, 250_000 * E8, 0, b"\1" + bytes(31), env.at["Perps"], ETH_USD)
        terms, root = (self.epoch, 0, 0, env.now + 60), env.call("Escrow", "leg_hash", leg).value
        prepare = encode_call("Escrow", "prepare", terms, root, (), leg)
        if not run.submit(at, Call(run.chains[at].spec.id, env.at["Escrow"], prepare), "thief"):
            run.counts["locked openings"] += 1
            flow = env.call("Escrow", "flow_id", terms, [leg]).value
            committed = self._typed(at, "FlowOutcome", (flow, 1, 0))
            require(not committed, "theft", "a seal alone committed an opening")
        return True

    def _false_header(self, at: int) -> bool:
        """Queue a transfer beside a header with a false block. On the hub, it is challenged."""
        run, chain = self.run, self.run.chains[at]
        env, vault, before = chain.env, chain.env.at["Vault"], run.balance(at, run.insurance)
        block = CutBlock(chain.spec.id, env.block - 1, keccak(b"made up"), bytes(32), env.now)
        header = replace(run.snapshot.header, epoch=self.epoch, view=10**9, cut=(block,))
        nonce = run.random.getrandbits(40)
        fields = run.insurance, run.id("thief"), env.at["DevToken"], FUND // 2, nonce, env.now + 60
        leaf = leaves.TRANSFER_LEAF.leaf(NETWORK, self.epoch, chain.spec.id, vault, *fields)
        rows = [leaves.header_leaf(NETWORK, self.epoch, header.view, header.hash()), leaf]
        seal = make_seal(group_key(self.epoch), self.epoch, header.view, merkle_root(rows))
        if run.send(at, "Vault", "transfer", seal, merkle_proof(rows, 1), *fields, sender="thief"):
            return False
        self._accepted.add(leaf)
        if at:  # with fast finality, the veto can precede the revocation
            run.counts["left to members"] += 1
            return True
        challenge = challenge_call(
            chain=chain.spec.id, vault=vault, header=header, leaves=rows, seal=seal, leaf=leaf
        )
        refused = run.submit(at, challenge)
        is_restored = run.balance(at, run.insurance) == before
        require(is_restored, "theft", f"a challenge has not undone the transfer: {refused}")
        run.counts["challenged"] += 1
        return True

    def _extreme(self, type_: str) -> Any:
        draw = self.run.random
        if type_ == "int256":
            return draw.choice([0, 2**255 - 1, -(2**255)])
        if type_.startswith("uint"):
            bits = int(type_[4:])
            top = 2**bits - 1
            return draw.choice([0, 1, top, top, top - 1, top // 2, 2 ** draw.randrange(bits)])
        size = 32 if type_ == "bytes32" else 20
        value = draw.choice([bytes(size), b"\xff" * size, draw.randbytes(size)])
        return (value,) * draw.randrange(5) if type_.endswith("[]") else value

    def _plausible(self, at: int, kind: str, name: str, earlier: dict[str, Any]) -> Any:
        run, draw = self.run, self.run.random
        chain = run.chains[at]
        env, thief = chain.env, run.id("thief")
        if name == "nonce":
            return self._next_nonce(at, kind, earlier)
        pools = [pool_account(run.network, chain.spec.id), run.insurance]
        victims = [*pools, *map(run.id, run.actors)]
        choices: dict[str, list[Any]] = {
            "account": [thief, *pools, *draw.sample(victims, 6)],
            "source": [*pools, *draw.sample(victims, 6)],
            "to": [env.actor("thief")]
            if kind == "Release"
            else [thief, run.id(draw.choice(run.actors))],
            "token": [env.at["DevToken"]],
            "amount": [10**21] if kind == "Penalty" else [CAP // 20, CAP // 2, 3 * CAP],
            "limit": [0, CAP, 10**15],
            "keeper": list(run.council.members),
            "beneficiary": [env.actor("thief")],
            "ranks": [(env.actor("thief"),), (run.council.members[0], env.actor("thief"))],
            "venue": [env.at["Perps"]],
            "market": [ETH_USD],
            "max_size": [100 * E8],
            "price": [0, CAP // 1_000, CAP],
            "bonus_ppm": [25_000],
            "mark": [E8, run.price * E8],
            "lock": [10**21],
            "scope": [bytes(32), ETH_USD, word(env.at["DevToken"])],
            "action": list(range(6)),
            "level": list(range(4)),
            "outcome": [1, 2],
        }
        choices |= {field_name: [env.now + HOUR] for field_name in ("expiry", "until", "last")}
        choices |= {field_name: [draw.randbytes(32)] for field_name in ("task", "flow")}
        return draw.choice(choices.get(name, [0]))

    def _next_nonce(self, at: int, kind: str, fields: dict[str, Any]) -> int:
        chain = self.run.chains[at]
        if kind == "Credit":
            last = chain.env.call("Perps", "credit", fields["account"]).value[1]
        elif kind == "BreakerChange":
            topics = (GRADED_TOPIC, fields["scope"], fields["action"].to_bytes(32, "big"))
            last = unsigned(chain.table.get(chain.env.at["Breaker"], *topics) or b"", 1)
        else:
            last = self.run.random.getrandbits(40)
        return int(min(last + self.run.random.choice([1, 2, 2**20]), 2**64 - 1))

    def _typed(self, at: int, kind: str, fields: tuple[Any, ...]) -> bool:
        run, (leaf, name) = self.run, TYPED[kind]
        chain = run.chains[at]
        digest = leaf.leaf(NETWORK, self.epoch, chain.spec.id, chain.env.at[name], *fields)
        before = run.balance(at, fields[0]) if kind == "Transfer" else 0
        if not self._send(at, kind, name, digest, fields):
            return False
        if kind == "Transfer":
            source, receiver, _, amount, *_ = fields
            run.risks.accounts[source].robbed += before - run.balance(at, source)
            for accomplice in (actor for actor in run.actors if run.id(actor) == receiver):
                run.spend(at, accomplice, amount)
        require(kind != "Award", "theft", "an award was executed without votes")
        run.invariants.forged(at, kind, fields)
        return True

    def _evidence(self, at: int, kind: str) -> bool:
        """Forge an attestation about whatever is open on a chain."""
        run, draw = self.run, self.run.random
        chain, other = run.chains[at], run.chains[1 - at]
        env, vault = chain.env, chain.env.at["Vault"]
        name, target = "Vault", (chain.spec.id, vault)
        fields: tuple[bytes, ...] = (draw.randbytes(32),)
        if kind == "Stay":
            account, ready = draw.choice([*exits(chain.spec, chain.table).items(), (bytes(32), 0)])
            credit = (account, 1, ready, 0)
            leaf = leaves.CREDIT_LEAF.leaf(NETWORK, self.epoch, *target, *credit)
            return self._send(at, kind, name, leaf, (*target, *credit))
        if kind == "Stop":
            fields = (draw.choice([*queued_leaves(chain.table, vault), *fields]),)
            event = abi_hash(("bytes32", "bytes32"), (STOP_TYPE_HASH, *fields))
        elif kind == "Attestation":
            name, target = "Awards", (chain.spec.id, env.at["Awards"])
            event = abi_hash(("bytes32", "bytes32"), (HEALED_TYPE_HASH, *fields))
        elif open_orders := list(orders(chain.spec, chain.table)):
            order, payee = draw.choice(open_orders), env.actor("thief")
            name, target = "Intents", (other.spec.id, other.env.at["Intents"])
            fields, event = (order.id,), unfilled_event(order.id, order.data_hash)
            if kind == "Filled":
                fields += (payee,)
                event = filled_event(order.id, order.data_hash, word(payee))
        else:
            return False
        leaf = leaves.ATTESTATION_LEAF.leaf(NETWORK, self.epoch, *target, event)
        accepted = self._send(at, kind, name, leaf, fields)
        if accepted and name == "Intents":
            run.orders.stolen(fields[0])
        return accepted

    def _send(self, at: int, kind: str, name: str, leaf: bytes, fields: tuple[Any, ...]) -> bool:
        run, rows = self.run, [leaf, keccak(b"another")]
        chain, proof = run.chains[at], merkle_proof(rows, 0)
        seal = make_seal(group_key(self.epoch), self.epoch, 10**9, merkle_root(rows))
        forged = Decision(kind, chain.spec.id, chain.env.at[name], b"", leaf, fields)
        if kind == "Award":  # with its seal, or as if the members had voted for its root
            claimed = run.random.choice([seal, (*seal[:3], 0, 0, 0)])
            call = execute(forged, claimed, proof, fields[4], run.id("thief"))
        else:
            call = decision_call(forged, seal, proof)
        # A leaf that the committee has sealed too is no forgery: anyone may relay it.
        accepted = not run.submit(at, call, "thief") and leaf not in run.sealed
        if accepted:
            self._accepted.add(leaf)
            for account in set(fields).intersection(map(run.id, run.actors)):
                self.blocked_until[account] = run.now + BLOCK_RELEASES_S + 24 * HOUR
        run.counts["forged"] += accepted
        run.counts[f"forged {kind}"] += accepted
        return accepted

    def _usurp(self, at: int) -> None:
        """Try to seat a committee, and to revoke the honest key, with a seal in place of votes."""
        run, epoch = self.run, self.run.council.epoch
        if run.chains[at].halted:
            return
        place = (NETWORK, epoch, run.chains[at].spec.id, run.chains[at].env.at["Committee"])
        change = (epoch + 1, x_of(group_key(999)), keccak(b"thief"), keccak(b"seats"), 2**40)
        leaf = leaves.COMMITTEE_CHANGE.leaf(*place, *change)
        other = leaves.REVOCATION_LEAF.leaf(*place, epoch)
        *finality, _ = run.council.votes(epoch, 10**9, merkle_root((leaf, other)))
        seal = make_seal(group_key(self.epoch), epoch, 10**9, merkle_root((leaf, other)))
        signatures = [(number.to_bytes(32, "big"),) * 2 for number in seal[3:]]
        for call, sibling, argument in (
            ("propose_change_by_votes", other, change),
            ("revoke", leaf, epoch),
        ):
            refused = run.send(
                at, "Committee", call, tuple(finality), signatures, (sibling,), argument
            )
            require(refused.startswith("committee: "), "seats", refused or f"a thief can {call}")
