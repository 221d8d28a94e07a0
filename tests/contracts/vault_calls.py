"""Calls that read a vault's balances, and move them by requests, decisions and exits."""

from typing import Any

from keeper.contracts import leaves
from tests.support.contracts import USD, ContractEnv, Receipt, account_id

BIG = 100_000 * USD


def balance(env: ContractEnv, who: str, token: str = "DevToken") -> int:
    account = account_id(env.actor(who))
    return int(env.call("Vault", "balance_of", account, env.at[token]).value)


def token_balance(env: ContractEnv, who: bytes, token: str = "DevToken") -> int:
    return int(env.call(token, "balanceOf", who).value)


def request(env: ContractEnv, who: str, amount: int, to: str = "payee") -> dict[str, Any]:
    """Request a withdrawal; return the Release fields that would serve it."""
    token, payee = env.at["DevToken"], env.actor(to)
    receipt = env.call("Vault", "request_withdraw", 0, token, amount, payee, sender=who)
    (event,) = env.events(receipt, "Vault", "WithdrawRequested")
    account = account_id(env.actor(who))
    return {
        "account": account,
        "token": token,
        "amount": amount,
        "to": payee,
        "nonce": event["nonce"],
        "expiry": env.now + 10,
    }


def release(env: ContractEnv, fields: dict[str, Any], **sealing: Any) -> Receipt:
    leaf = leaves.RELEASE_LEAF.leaf(*env.place("Vault"), **fields)
    return env.call("Vault", "release", *env.proven(leaf, **sealing), *fields.values())


def transfer_fields(
    env: ContractEnv, source: str, to: str, amount: int, nonce: int
) -> dict[str, Any]:
    return {
        "source": account_id(env.actor(source)),
        "to": account_id(env.actor(to)),
        "token": env.at["DevToken"],
        "amount": amount,
        "nonce": nonce,
        "expiry": env.now + 10,
    }


def transfer(env: ContractEnv, fields: dict[str, Any]) -> Receipt:
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **fields)
    return env.call("Vault", "transfer", *env.proven(leaf), *fields.values())


def exit_(env: ContractEnv, who: str) -> Receipt:
    token, to = env.at["DevToken"], env.actor("payee")
    return env.call("Vault", "exit", 0, token, to, sender=who)
