"""The tree of commands, in the order of `keeper --help`."""

from collections.abc import Mapping
from typing import NamedTuple


class Command(NamedTuple):
    """A command or a group.

    Args:
        module: the module under `keeper.cli` that has its `app`; empty for a mere group.
        summary: its line in the help.
        members: the commands that are listed below it, after those of its `app`.
    """

    module: str
    summary: str
    members: Mapping[str, Command] = {}


_TRADE = {
    "page": Command("trade.page", "Trade in the browser."),
    "account": Command("trade.account.app", "Deposit, trade and withdraw with a margin account."),
    "intent": Command("trade.intent.app", "Request an outcome across chains, and track it."),
    "flow": Command("trade.flow.app", "Run atomic operations across several chains."),
    "pool": Command("trade.pool", "Deposit into or withdraw from a venue's liquidity pool."),
    "bitcoin": Command("trade.bitcoin", "Use bitcoin or litecoin as collateral."),
    "solvency": Command("trade.solvency", "Prove solvency without revealing the account."),
}
_NETWORK = {
    "join": Command("network.join", "Join a network or a devnet in one step: post a bond and run."),
    "bond": Command("network.bond", "Post, withdraw or claim a keeper's bond."),
    "committee": Command(
        "network.committee", "Generate and recover the committee's threshold key."
    ),
    "peers": Command("network.peers", "Show peers, their latency and dropped messages."),
    "parameters": Command("network.parameters", "Show and propose governance parameters."),
    "governor": Command("network.governor", "Pause, resume or hand over the governor's role."),
    "approve": Command("network.approve", "Approve a decision that needs a quorum of members."),
    "vault": Command("network.vault", "Inspect a vault and migrate to its successor."),
    "auction": Command("network.auction", "Inspect auction tasks, rounds and awards."),
    "hedge": Command("network.hedge", "Inspect the hedging policy's exposure and trades."),
}
_AUDIT = {
    "snapshot": Command(
        "audit.snapshot.app", "Inspect certified snapshots and verify their proofs."
    ),
    "risk": Command("audit.risk", "Report liquidation risk, stress tests and exposure."),
    "breaker": Command("audit.breaker", "Show the tripped circuit breakers and their causes."),
    "challenge": Command("audit.challenge", "Stop a large payout that is based on a false block."),
    "evidence": Command("audit.evidence", "Show, verify and submit evidence of equivocation."),
    "view": Command("audit.view", "Explain why a view was finalized, skipped or late."),
    "replay": Command("audit.replay", "Replay a recording of consensus."),
}
_GUARD = {"standby": Command("guard.standby", "Let a network's bonded keepers protect a loan.")}
SECTIONS: dict[str, dict[str, Command]] = {
    "Run a keeper": {
        "init": Command("init", "Create a keeper's home: its directory of settings and keys."),
        "run": Command("run", "Run the keeper."),
        "status": Command("status", "Show the status of a running keeper."),
        "doctor": Command("doctor", "Check settings, keys, endpoints and funds."),
        "mode": Command("mode", "Switch between shadow and live mode."),
        "wallet": Command("wallet.app", "Show, withdraw and export the keeper's funds."),
    },
    "Networks": {
        "devnet": Command("devnet.app", "Run a complete network on local chains."),
        "network": Command("network.app", "Create, join and operate a network.", _NETWORK),
        "policy": Command("policy.app", "Write, check, backtest and promote policies."),
        "trade": Command("", "Trade on a network.", _TRADE),
        "audit": Command("", "Verify and debug what a network decides.", _AUDIT),
        "route": Command("route.app", "Quote and check cross-chain routes."),
    },
    "Without a network": {
        "portfolio": Command("portfolio", "Show an address's positions and liquidation prices."),
        "guard": Command("guard.app", "Protect positions from liquidation.", _GUARD),
        "bridge": Command("bridge.app", "Add, check and test bridges for the guard's funds."),
        "venue": Command(
            "venue.app", "Add lending markets to liquidate on, and see whether it pays."
        ),
    },
    "Operate": {
        "top": Command("top", "Watch a running keeper in the terminal."),
        "tx": Command("tx", "List the transactions that this keeper sent."),
        "notify": Command("notify", "List and test notifications."),
        "backup": Command("backup", "Create or restore a backup."),
        "service": Command("service", "Generate a hardened systemd service."),
        "mcp": Command("mcp", "Serve read-only MCP tools for an assistant."),
    },
}
COMMANDS = {name: command for section in SECTIONS.values() for name, command in section.items()}
SHORTCUTS: Mapping[tuple[str, ...], str] = {("policy", "new"): "policy.new"}
"""A subcommand → a module whose `app` has only that one, because its whole group loads slowly."""
