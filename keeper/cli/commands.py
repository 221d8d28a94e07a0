"""The top-level commands, grouped by audience in the order of `keeper --help`."""

from typing import NamedTuple


class Command(NamedTuple):
    """A top-level command: the module under `keeper.cli` that has its `app`, and its summary."""

    module: str
    summary: str


SECTIONS: dict[str, dict[str, Command]] = {
    "Get started": {
        "portfolio": Command("portfolio", "Show an address's positions and liquidation prices."),
        "guard": Command("guard.app", "Protect positions from liquidation."),
        "devnet": Command("devnet", "Run a complete network on local chains."),
        "init": Command("init", "Create a keeper's home: its directory of settings and keys."),
        "wallet": Command("wallet.app", "Show, withdraw and export the keeper's funds."),
        "bridge": Command("bridge.app", "Add, check and test bridges for the guard's funds."),
        "mode": Command("mode", "Switch between shadow and live mode."),
        "run": Command("run", "Run the keeper."),
        "doctor": Command("doctor", "Check settings, keys, endpoints and funds."),
    },
    "Operate a keeper": {
        "status": Command("status", "Show the status of a running keeper."),
        "top": Command("top", "Watch a running keeper in the terminal."),
        "tx": Command("tx", "List the transactions that this keeper sent."),
        "notify": Command("notify", "List and test notifications."),
        "backup": Command("backup", "Create or restore a backup."),
        "service": Command("service", "Generate a hardened systemd service."),
        "mcp": Command("mcp", "Serve read-only MCP tools for an assistant."),
    },
    "Liquidate and write policies": {
        "venue": Command("venue", "Add lending markets to liquidate on, and see whether it pays."),
        "policy": Command("policy.app", "Write, check, backtest and promote policies."),
        "auction": Command("auction", "Inspect auction tasks, rounds and awards."),
        "hedge": Command("hedge", "Inspect the hedging policy's exposure and trades."),
        "route": Command("route.app", "Quote cross-chain routes and inspect transfers."),
    },
    "Trade on a network": {
        "account": Command("account.app", "Deposit, trade and withdraw with a margin account."),
        "intent": Command("intent.app", "Request an outcome across chains, and track it."),
        "flow": Command("flow.app", "Run atomic operations across several chains."),
        "house": Command("house", "Deposit into or withdraw from a venue's liquidity pool."),
        "coins": Command("coins", "Use bitcoin or litecoin as collateral."),
        "standing": Command("standing", "Prove solvency without revealing the account."),
    },
    "Run a network": {
        "network": Command(
            "network", "Create a network: plan, verify, deploy, register its first key."
        ),
        "bond": Command("bond", "Post, withdraw or claim a keeper's bond."),
        "join": Command("join", "Join a network or a devnet in one step: post a bond and run."),
        "committee": Command("committee", "Generate and recover the committee's threshold key."),
        "peers": Command("peers", "Show peers, their latency and dropped messages."),
        "parameters": Command("parameters", "Show and propose governance parameters."),
        "vault": Command("vault", "Inspect a vault and migrate to its successor."),
    },
    "Audit and debug a network": {
        "snapshot": Command("snapshot.app", "Inspect certified snapshots and verify their proofs."),
        "risk": Command("risk", "Report liquidation risk, stress tests and exposure."),
        "breaker": Command("breaker", "Show the tripped circuit breakers and their causes."),
        "challenge": Command("challenge", "Stop a large payout that is based on a false block."),
        "evidence": Command("evidence", "Show, verify and submit evidence of equivocation."),
        "explain": Command("explain", "Explain why a view was finalized, skipped or late."),
        "replay": Command("replay", "Replay a recording of consensus."),
    },
}
