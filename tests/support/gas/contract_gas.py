"""Gas of what users and keepers send, measured on the committed bytecode.

Every figure is a whole transaction (intrinsic and calldata included, refunds taken off) unless it
is named "exec". Storage is as in daily use: accounts that traded before, a purse and a pot that
hold something; roots have 16 leaves, so proofs have 4 steps. The winner's overhead is its
transaction less one that would call the venue's `liquidate` and nothing else: what certificate,
window, one execution per task, permission and events cost on top of the liquidation.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from keeper.common.abi import word
from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import abi_hash, keccak
from keeper.common.units import PPM, ChainId
from keeper.contracts import encode_call, leaves
from keeper.contracts.order import filled_event
from keeper.contracts.standby import StandbyTerms
from tests.support.chains.breaker_votes import by_quorum
from tests.support.contracts import (
    BREAKER_STEPS,
    BTC_USD,
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    HAND_OVER,
    NETWORK,
    NEVER,
    USD,
    ContractEnv,
    Receipt,
    Sealed,
    account_id,
    award_fields,
    award_tuple,
    build_env,
    close,
    compact,
    execute,
    fill,
    fund,
    give_credit,
    intrinsic,
    keep_root,
    lose_keepers,
    members,
    penalise,
    republish_prices,
    set_price,
    trade,
    vote_digest,
    vote_quote,
    voted,
)
from tests.support.flows.onchain_orders import order as intent_order
from tests.support.gas.amsterdam import Machine, node_process
from tests.support.protocols import morpho

FILLER = tuple(keccak(b"decision %d" % i) for i in range(14))


MAX_UINT = 16_777_216
"""Gas of one transaction (EIP-7825)."""


Evm = Callable[[int], ContractEnv]
"""Builds an environment with this many committee members."""


def osaka(operators: int) -> ContractEnv:
    """Return a chain that reports py-evm's gas. Osaka changed no price that the contracts use."""
    return build_env(exact=True, operators=operators)


@dataclass(frozen=True)
class Row:
    """One line of the table; `limit` is the most it may be, if a limit was set."""

    name: str
    gas: int
    limit: int | None = None


def prepared(evm: Evm, operators: int = 4) -> ContractEnv:
    """Return contracts in daily use: bonded keepers, a liquidatable trader and nonzero balances.

    Calls with the same arguments share one chain, and each undoes what happened since the last.
    """
    env, restore = _prepare(evm, operators)
    restore()
    return env


@lru_cache(maxsize=4)
def _prepare(evm: Evm, operators: int) -> tuple[ContractEnv, Callable[[], None]]:
    env = evm(operators)
    for actor in ("trader", "other", "keeper 0", "keeper 1"):
        fund(env, actor, 5_000 * USD)
        give_credit(env, actor, 3_000 * USD)
        trade(env, actor, E8 // 100, BTC_USD)
    trade(env, "other", E8)
    trade(env, "trader", 10 * E8)
    close(env, "trader", E8 // 10)
    for i in range(4):
        admin = env.actor(f"admin {i}")
        env.call("Bonds", "join", admin, bytes(32), sender=f"keeper {i}", value=2 * ETHER)
    set_price(env, "ETH", 1_650)
    account = account_id(env.actor("trader"))
    env.call("Perps", "flag", account)
    env.mine(20)
    first, sealed, leaf = awarded(env, keccak(b"first"), max_size=E8, price=USD)
    execute(env, sealed, leaf, first, sender="keeper 0", signers=env.quorum)
    second, sealed, leaf = awarded(env, keccak(b"second"), max_size=E8, price=USD)
    env.mine(3)
    execute(env, sealed, leaf, second, sender="keeper 1", signers=env.quorum)
    return env, env.checkpoint()


def awarded(env: ContractEnv, task: bytes, **changes: Any) -> tuple[dict[str, Any], Sealed, bytes]:
    """Return (fields, seal, leaf) of an award under a root of 16 leaves, which is not stored."""
    fields = award_fields(env, task=task, **changes)
    fields["position"] = env.call("Perps", "position", fields["account"], ETH_USD).value[0] or E8
    leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*env.place("Awards"), **fields)
    sealed = env.seal(leaf, *FILLER)
    return fields, Sealed((*sealed.seal[:3], 0, 0, 0), sealed.leaves), leaf


def public_liquidation(evm: Evm) -> int:
    """Return the gas of the same liquidation without a seal."""
    env = prepared(evm)
    lose_keepers(env)
    env.mine(21)
    account, keeper_account = account_id(env.actor("trader")), account_id(env.actor("keeper 0"))
    call = ("Perps", "liquidate_public", account, ETH_USD, 5 * E8, keeper_account)
    return env.call(*call, sender="keeper 0").gas


def winner(evm: Evm, operators: int) -> tuple[int, int]:
    """Return (gas of the winner's transaction under a stored root, overhead of it)."""
    env = prepared(evm, operators)
    fields, sealed, leaf = awarded(env, keccak(b"task"), max_size=5 * E8)
    done = execute(env, keep_root(env, sealed), leaf, fields, sender="keeper 0")
    if not done.inner:  # a mirror does not report the gas of inner calls
        return done.gas, 0
    (venue,) = [gas for to, gas in done.inner if to == env.at["Perps"]]
    keeper_account = account_id(env.actor("keeper 0"))
    target = (
        fields["task"],
        fields["account"],
        ETH_USD,
        5 * E8,
        keeper_account,
        fields["price"],
        PPM,
        fields["position"],
        fields["mark"],
    )
    bare = intrinsic(encode_call("Perps", "liquidate", *target)) + venue
    return done.gas, done.gas - bare


def winner_by_votes(evm: Evm, operators: int) -> int:
    """Return the gas of a view's first award, which stores the root by its votes."""
    env = prepared(evm, operators)
    fields, sealed, leaf = awarded(env, keccak(b"task"), max_size=5 * E8)
    return execute(env, sealed, leaf, fields, sender="keeper 0", signers=env.quorum).gas


def fallback(evm: Evm) -> int:
    """Return the gas of rank 1's transaction, which logs rank 0's no-show."""
    env = prepared(evm)
    fields, sealed, leaf = awarded(env, keccak(b"task"), max_size=5 * E8)
    env.mine(3)
    return execute(env, keep_root(env, sealed), leaf, fields, sender="keeper 1").gas


def execution_rows(evm: Evm) -> Iterator[Row]:
    """Yield the gas of liquidations."""
    yield Row("Perps.liquidate_public: without a seal", public_liquidation(evm))
    for operators in (4, 31):
        gas, overhead = winner(evm, operators)
        yield Row(f"Awards.execute: winner, under a stored root, n = {operators}", gas)
        yield Row(f"winner's overhead, n = {operators}", overhead, 60_000)
    yield Row("Awards.execute: second-ranked keeper", fallback(evm))
    for operators, quorum in ((4, 3), (7, 5), (16, 11), (31, 21)):
        name = f"Awards.execute: winner, with {quorum} of {operators} votes"
        yield Row(name, winner_by_votes(evm, operators))


def account_rows(evm: Evm) -> Iterator[Row]:
    """Yield the gas of account operations, for owners and for relayers of decisions."""
    env = prepared(evm)
    token = env.at["DevToken"]
    for actor in ("newcomer", "trader"):
        env.call("DevToken", "mint", env.actor(actor), 2_000 * USD)
        env.call("DevToken", "approve", env.at["Vault"], 2_000 * USD, sender=actor)
    for actor, name in (("newcomer", "Vault.deposit: first"), ("trader", "Vault.deposit: again")):
        yield Row(name, env.call("Vault", "deposit", 0, token, 1_000 * USD, sender=actor).gas)
    request, release = withdrawal(env, nonce=1)
    yield Row("Vault.request_withdraw", request.gas)
    yield Row("Vault.release: withdraw", release.gas)
    account = account_id(env.actor("trader"))
    move: dict[str, Any] = {
        "source": account,
        "to": account_id(env.actor("other")),
        "token": token,
        "amount": USD,
        "nonce": 1,
        "expiry": NEVER,
    }
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **move)
    yield Row("Vault.transfer", submit_decision(env, "Vault", "transfer", leaf, move).gas)
    ask = ("Perps", "request_credit", 0, 4_000 * USD)
    yield Row("Perps.request_credit: first", env.call(*ask, sender="newcomer").gas)
    env.call(*ask, sender="other")
    credit: dict[str, Any] = {
        "account": account_id(env.actor("other")),
        "limit": 4_000 * USD,
        "nonce": 2,
        "expiry": NEVER,
    }
    seen = credit | {"seen_loss": env.call("Perps", "lost", credit["account"]).value}
    leaf = leaves.CREDIT_WITH_LOSS_LEAF.leaf(*env.place("Perps"), **seen)
    yield Row("Perps.apply_credit", submit_decision(env, "Perps", "apply_credit", leaf, seen).gas)
    credit = seen | {"nonce": 3}
    leaf = leaves.CREDIT_WITH_LOSS_LEAF.leaf(*env.place("Perps"), **credit)
    renewed = submit_decision(env, "Perps", "apply_credit", leaf, credit)
    yield Row("Perps.apply_credit: renewal", renewed.gas)
    for closes, name in ((False, "to increase: two markets held"), (True, "to close")):
        order = ("Perps", "order", 0, ETH_USD, E8, closes, 0)
        placed = env.call(*order, sender="other")
        yield Row(f"Perps.order {name}", placed.gas)
        quote = vote_quote(env, env.events(placed, "Perps", "Due")[0], 1_650 * E8)
        yield Row(f"Perps.fill_quoted {name}", fill(env, "other", quote=quote).gas)
    reached = 500_000 << 64 | 10**6 * E8  # half of the position, at or below $1,000,000
    yield Row(
        "Perps.set_trigger", env.call("Perps", "set_trigger", 0, 0, reached, sender="other").gas
    )
    yield Row("Perps.trigger", env.call("Perps", "trigger", credit["account"], 0).gas)
    republish_prices(env)
    yield Row("Perps.fill of a trigger, at the feed", fill(env, "other").gas)
    for text in (b"first", b"later"):
        leaf = leaves.header_leaf(NETWORK, EPOCH, env.view + 1, keccak(text))
        sealed = env.seal(leaf, keccak(b"decision"), *FILLER)
        header = (sealed.seal, sealed.proof(leaf), keccak(text))
        recorded = env.call("Snapshots", "record_header", *header)
        if text == b"later":
            yield Row("Snapshots.record_header", recorded.gas)


def withdrawal(env: ContractEnv, nonce: int) -> tuple[Receipt, Receipt]:
    """Return the receipts of a one-dollar withdrawal request and of its release."""
    token, payee = env.at["DevToken"], env.actor("newcomer")
    request = env.call("Vault", "request_withdraw", 0, token, USD, payee, sender="trader")
    fields: dict[str, Any] = {
        "account": account_id(env.actor("trader")),
        "token": token,
        "amount": USD,
        "to": payee,
        "nonce": nonce,
        "expiry": NEVER,
    }
    leaf = leaves.RELEASE_LEAF.leaf(*env.place("Vault"), **fields)
    return request, submit_decision(env, "Vault", "release", leaf, fields)


def succession_rows(evm: Evm) -> Iterator[Row]:
    """Yield the gas of a vault succession, for a member and for moving a balance."""
    env = prepared(evm)
    delays = (50, 200, HAND_OVER)
    successor = env.deploy(
        "Vault", env.at["Snapshots"], *delays, [], [], env.at["Vault"], alias="Next"
    )
    for seat in range(2):
        env.call("Vault", "hand_over", successor, sender=f"operator {seat}")
    voted = env.call("Vault", "hand_over", successor, sender="operator 2")
    yield Row("Vault.hand_over: the vote that decides", voted.gas)
    env.mine(1, HAND_OVER)
    fund(env, "newcomer", USD)
    move = ("Vault", "move")
    env.call(*move, account_id(env.actor("trader")), env.at["DevToken"])
    moved = env.call(*move, account_id(env.actor("newcomer")), env.at["DevToken"])
    yield Row("Vault.move", moved.gas)


def guard_rows(evm: Evm) -> Iterator[Row]:
    """Yield a bound breaker's extra gas, with no limit and with both, after the first use."""
    env = prepared(evm)
    token, vault = env.at["DevToken"], env.at["Vault"]
    breaker = env.deploy("Breaker", env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS)
    env.call("Vault", "bind", breaker, sender="deployer")
    by_quorum(env, "set_guard", vault, True)
    fund(env, "newcomer", USD)
    scope = token.rjust(32, b"\0")
    nonce = 0
    for state in ("no limits", "limits set"):
        if state == "limits set":
            vault_balance = env.call("DevToken", "balanceOf", vault).value
            lane = ("set_lane", scope, False, 10**12, 10**9)
            outflow = ("set_outflow", scope, 3_600, 700_000, 10**11, vault_balance)
            for call in (lane, outflow):
                by_quorum(env, *call)
        withdrawal(env, nonce + 1)
        env.mine()
        nonce += 2
        yield Row(f"Vault.release: with a Breaker, {state}", withdrawal(env, nonce)[1].gas)
        env.call("DevToken", "mint", env.actor("trader"), 2_000 * USD)
        env.call("DevToken", "approve", vault, 2_000 * USD, sender="trader")
        put = ("Vault", "deposit", 0, token, 1_000 * USD)
        yield Row(f"Vault.deposit: with a Breaker, {state}", env.call(*put, sender="trader").gas)


def submit_decision(
    env: ContractEnv, name: str, function: str, leaf: bytes, fields: dict[str, Any]
) -> Receipt:
    """Submit a decision under a root of 16 leaves."""
    sealed = env.seal(leaf, *FILLER)
    return env.call(name, function, sealed.seal, sealed.proof(leaf), *fields.values())


def bond_rows(evm: Evm) -> Iterator[Row]:
    """Yield the gas of bond operations, after one earlier penalty."""
    env = prepared(evm)
    penalise(env, task=keccak(b"second"), amount=ETHER // 10, beneficiary=env.actor("keeper 1"))
    admin = env.actor("new admin")
    joined = env.call("Bonds", "join", admin, bytes(32), sender="new keeper", value=2 * ETHER)
    yield Row("Bonds.join", joined.gas)
    fields, sealed, leaf = awarded(env, keccak(b"lock"))
    place = (env.chain, env.at["Awards"])
    seal = keep_root(env, sealed).seal
    locked = env.call("Bonds", "lock", seal, sealed.proof(leaf), *place, award_tuple(fields))
    yield Row("Bonds.lock", locked.gas)
    config, view = keccak(b"config"), 7

    def vote(digest: bytes) -> tuple[Any, ...]:
        signed = vote_digest(EPOCH, config, 1, view, digest)
        return (1, digest, compact(env.key("keeper 2"), signed))

    env.actor("reporter")
    pair = (vote(keccak(b"a")), vote(keccak(b"b")))
    slashed = env.call(*("Bonds", "slash_conflict", EPOCH, config, view, *pair), sender="reporter")
    yield Row("Bonds.slash_conflict", slashed.gas, 60_000)
    yield Row("Bonds.penalise: root already stored", penalise(env, amount=ETHER // 10).gas)
    claimed = env.call("Bonds", "claim", env.actor("keeper 1"), sender="keeper 1")
    yield Row("Bonds.claim", claimed.gas)
    keeper = env.actor("keeper 3")
    left = env.call("Bonds", "leave", keeper, sender="admin 3")
    yield Row("Bonds.leave", left.gas)
    env.mine(1, 14 * 86_400)
    withdrawn = env.call("Bonds", "withdraw", keeper, env.actor("admin 3"), sender="admin 3")
    yield Row("Bonds.withdraw", withdrawn.gas)


def seal_rows(evm: Evm) -> Iterator[Row]:
    """Yield the execution gas of verifying a seal, beside k-of-n ECDSA."""
    env = evm(4)
    sealed = env.seal()
    epoch, view, root, rx, ry, s = sealed.seal
    group_key = int.from_bytes(env.group.public_key.format()[1:], "big")
    message = leaves.seal_message(env.place("Vault")[0], epoch, view, root)
    bare = env.call("Committee", "verify_bip340", group_key, message, rx, ry, s)
    yield Row("seal, exec: signature alone", bare.execution, 4_600)
    known = env.call("Committee", "verify_seal", epoch, view, root, rx, ry, s)
    yield Row("seal, exec: with the epoch's key and expiry", known.execution, 9_200)
    for operators in (4, 7, 16, 31):
        env = evm(operators)
        quorum = env.quorum
        fields, sigs = voted(keccak(b"root"), signers=range(quorum))
        spent = env.call("Committee", "verify_votes", *fields, sigs).execution
        yield Row(f"{quorum}-of-{operators} ECDSA votes, exec", spent)


def committee_rows(evm: Evm) -> Iterator[Row]:
    """Yield the gas for the largest committee, which must fit into a transaction (EIP-7825)."""
    operators = 64
    env = evm(operators)
    quorum, filler = range(env.quorum), keccak(b"filler")
    fields, sigs = voted(keccak(b"root"), signers=quorum)
    stored = env.call("Snapshots", "ensure_votes", *fields, sigs)
    yield Row("Snapshots.ensure_votes, n = 64", stored.gas, MAX_UINT)
    revocation = leaves.REVOCATION_LEAF.leaf(*env.place("Committee"), EPOCH)
    certificate = voted(merkle_root((revocation, filler)), signers=quorum)
    revoked = env.call("Committee", "revoke", *certificate, (filler,), EPOCH)
    yield Row("Committee.revoke, n = 64", revoked.gas, MAX_UINT)
    seats = members(operators)
    change: dict[str, Any] = {
        "next_epoch": EPOCH + 1,
        "group_key": int.from_bytes(env.group.public_key.format()[1:], "big"),
        "config": keccak(b"next"),
        "members_hash": abi_hash(("address[]",), (seats,)),
        "old_expiry": NEVER,
    }
    leaf = leaves.COMMITTEE_CHANGE.leaf(*env.place("Committee"), **change)
    certificate = voted(merkle_root((leaf, filler)), signers=quorum)
    call = ("Committee", "propose_change_by_votes", *certificate, (filler,), tuple(change.values()))
    yield Row("Committee.propose_change_by_votes, n = 64", env.call(*call).gas, MAX_UINT)
    env.mine(10)
    yield Row("Committee.activate, n = 64", env.call("Committee", "activate", seats).gas, MAX_UINT)


def intent_rows(evm: Evm) -> Iterator[Row]:
    """Yield the cost of an intent whose origin and destination are one chain."""
    env = evm(4)
    settler = env.deploy("Intents", env.at["Snapshots"], 86_400, [(env.at["DevToken"], 1)])
    env.call("Intents", "bind", env.at["Vault"], sender="deployer")
    for actor in ("user", "filler"):
        env.call("DevToken", "mint", env.actor(actor), 1_000 * USD)
        env.call("DevToken", "approve", settler, 1_000 * USD, sender=actor)
    opened = env.call("Intents", "open", intent_order((env, env)), sender="user")
    yield Row("Intents.open", opened.gas)
    (event,) = env.events(opened, "Intents", "Open")
    order, data, payee = event["orderId"], event["resolvedOrder"][7][0][2], env.actor("filler")
    filled = env.call("Intents", "fill", order, data, word(payee), sender="filler")
    yield Row("Intents.fill", filled.gas)
    attested = filled_event(order, keccak(data), word(payee))
    leaf = leaves.ATTESTATION_LEAF.leaf(*env.place("Intents"), attested)
    claimed = submit_decision(env, "Intents", "claim", leaf, {"order": order, "payee": payee})
    yield Row("Intents.claim", claimed.gas)


def standby_rows(evm: Evm) -> Iterator[Row]:
    """Yield the cost of a standby order for a loan at Morpho Blue, with one chain in both roles."""
    env = evm(4)
    token, owner = env.at["DevToken"], env.actor("owner")
    contract = env.deploy("Standby", env.at["Snapshots"], [(token, 1)])
    market = morpho.deploy_market(env, env.deploy("DevToken", "Coin", "COIN", 6, alias="Coin"))
    for name, actor, spender in (
        ("Coin", "owner", env.at["Morpho"]),
        ("DevToken", "owner", contract),
        ("DevToken", "filler", contract),
    ):
        env.call(name, "mint", env.actor(actor), 100_000 * USD)
        env.call(name, "approve", spender, 100_000 * USD, sender=actor)
    env.call("Morpho", "supplyCollateral", market, 100_000 * USD, owner, b"", sender="owner")
    env.call("Morpho", "borrow", market, 80_000 * USD, 0, owner, owner, sender="owner")
    chain, loan = ChainId(env.chain), (env.at["Morpho"], owner, morpho.market_id(market))
    terms = StandbyTerms(
        owner, chain, token, token, chain, *loan, token, below_ppm=1_120_000, target_ppm=1_300_000,
        budget=50_000 * USD, minimum=500 * USD, fee_ppm=3_000, premium=USD, penalty=ETHER,
        window=30, until=env.now + 86_400,
    )  # fmt: skip
    locked = env.call("Standby", "lock", terms.struct(), 60_000 * USD, sender="owner")
    yield Row("Standby.lock", locked.gas)
    env.mine()
    filled = env.call("Standby", "fill", terms.struct(), terms.budget, owner, sender="filler")
    yield Row("Standby.fill with its request, at Morpho Blue", filled.gas)
    yield Row("Standby.cancel", env.call("Standby", "cancel", terms.struct(), sender="owner").gas)
    claim = (env.actor("filler"), filled.value, 0)
    for kind, rest in ((leaves.STANDBY_CLAIM, claim), (leaves.STANDBY_WITHDRAWAL, (0,))):
        leaf = kind.leaf(*env.place("Standby"), locked.value, *rest)
        sealed = keep_root(env, env.seal(leaf))
        done = env.call("Standby", kind.call, sealed.seal, sealed.proof(leaf), locked.value, *rest)
        yield Row(f"Standby.{kind.call}, under stored votes", done.gas)


def measure(evm: Evm = osaka) -> list[Row]:
    """Return all rows for one gas schedule."""
    parts = (seal_rows, committee_rows, execution_rows, account_rows, succession_rows, guard_rows)
    return [row for part in (*parts, intent_rows, standby_rows, bond_rows) for row in part(evm)]


def measure_amsterdam() -> list[Row]:
    """Return all rows under Amsterdam's prices. The goals are defined for Osaka only."""
    with node_process() as process:
        rows = measure(lambda size: build_env(True, size, mirror=Machine(process, "amsterdam")))
    return [Row(row.name, row.gas) for row in rows]


def deployment_gas() -> dict[str, tuple[int, ...]]:
    """Return contract → the gas of its creation under (Osaka, Amsterdam)."""
    columns = []
    with node_process() as process:
        for fork in ("osaka", "amsterdam"):
            env = build_env(True, mirror=Machine(process, fork))
            snapshots = env.at["Snapshots"]
            env.deploy("Breaker", snapshots, env.actor("governor"), *BREAKER_STEPS)
            env.deploy("Intents", snapshots, 86_400, [(env.at["DevToken"], 1)])
            env.deploy("House", snapshots)
            env.deploy("Standby", snapshots, [(env.at["DevToken"], 1)])
            columns.append(env.deployment_gas)
    names = sorted(columns[0].keys() - {"ETH feed", "BTC feed", "DevToken"})
    return {name: tuple(column[name] for column in columns) for name in names}


DOCS = Path(__file__).resolve().parents[3] / "docs" / "reference/gas.md"


def _section(text: str, name: str) -> slice:
    begin = f"<!-- {name}: begin -->\n"
    return slice(text.index(begin) + len(begin), text.index(f"\n<!-- {name}: end -->"))


def documented() -> dict[str, int]:
    """Return name → gas under Osaka, as the documentation shows it."""
    text = DOCS.read_text()
    cells = [line.strip("| ").split(" | ") for line in text[_section(text, "gas")].splitlines()[2:]]
    return {row[0].strip(): int(row[1].replace(",", "").strip()) for row in cells}


def write_docs(rows: list[Row], amsterdam: list[Row], created: dict[str, tuple[int, ...]]) -> None:
    """Write both tables into the documentation."""
    calls = ["| Operation | Osaka | Amsterdam | Goal under Osaka |", "|---|---:|---:|---:|"]
    for row, other in zip(rows, amsterdam, strict=True):
        cells = (f"{gas:,}" if gas else "" for gas in (row.gas, other.gas, row.limit))
        calls.append(f"| {row.name} | {' | '.join(cells)} |")
    creations = ["| Contract | Osaka | Amsterdam |", "|---|---:|---:|"]
    creations += [f"| {name} | {old:,} | {new:,} |" for name, (old, new) in created.items()]
    text = DOCS.read_text()
    for name, lines in (("gas", calls), ("deployment", creations)):
        place = _section(text, name)
        text = text[: place.start] + "\n".join(lines) + text[place.stop :]
    DOCS.write_text(text)
