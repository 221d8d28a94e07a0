"""The table of all kinds of condition, from which every status of a keeper is derived.

A component supplies the subject, cause and remedy. The row decides the urgency, the wording and the
effect on /readyz, so that both kinds of node and all surfaces agree. The names of announced kinds
are released as Prometheus labels, and the codes are released in /readyz.
"""

from keeper.node.monitoring.alerts import NEVER_S, AlertKind, Readiness, Urgency

ACT, SOON, UNKNOWN, INFO = Urgency.ACT, Urgency.SOON, Urgency.UNKNOWN, Urgency.INFO
FAILS, MAY_FAIL, NOTE = Readiness.FAILS, Readiness.MAY_FAIL, Readiness.NOTE


def _note(code: str, meaning: str) -> AlertKind:
    """Return a kind that appears only among the notes of /readyz."""
    return AlertKind(INFO, NOTE, code, "", "", meaning, "", raise_after_s=NEVER_S)


# fmt: off
_GUARD = {
    # The released name means that the account is below its trigger.
    "floor": AlertKind(
        ACT, MAY_FAIL, "guard", "An account is in danger.",
        "The account is above its trigger again",
        "Its health factor is below the trigger, and no rescue restores it.",
        "Repay debt or add margin yourself. `keeper guard explain ADDRESS` shows why the guard"
        " does not.",
    ),
    "funds": AlertKind(
        ACT, MAY_FAIL, "guard", "A guard lacks funds.", "The account no longer waits for funds",
        "The account is in danger, and the funds for it are spent.",
        "Send the token that the alert names. `keeper wallet balances` prints the address.",
    ),
    "limit": AlertKind(
        ACT, MAY_FAIL, "guard", "A daily limit is used up.", "The daily limit is available again",
        "The guard has spent the account's `--max` for the day.",
        "Run the command in the alert, which raises the limit.",
    ),
    "overdue": AlertKind(
        ACT, MAY_FAIL, "guard", "A rescue is overdue.", "The rescue has ended",
        "A transaction is refused or not mined, a transfer is late, or a reduction waits for the"
        " other side of its group. The alert says which.",
        "Repay or add margin yourself if you can, and read `keeper guard history`.",
        raise_after_s=0.0,
    ),
    "slow_rescue": AlertKind(
        ACT, MAY_FAIL, "guard", "A rescue is slow.", "The slow transfer has ended",
        "A bridge transfer is known to take longer than was planned, or the account is still"
        " below its trigger 20 s after a fast transfer began.",
        "Repay yourself if the price keeps falling. Funds on the loan's own chain avoid the wait.",
        raise_after_s=0.0,
    ),
    "unread": AlertKind(
        ACT, MAY_FAIL, "guard", "An account cannot be read.", "The account is read again",
        "The account's newest reading is too old, because its endpoints or its exchange fail or"
        " lag. Nothing guards it meanwhile.",
        "Run `keeper doctor`, and add a second provider.",
        raise_after_s=0.0,
    ),
    "unprotected": AlertKind(
        SOON, MAY_FAIL, "guard", "An account is unprotected.", "The account can be rescued",
        "The guard could not act now, for example in dry mode or without usable funds.",
        "Follow the alert's step, such as sending funds.",
        raise_after_s=15.0,
    ),
    "degraded": AlertKind(
        SOON, MAY_FAIL, "guard", "Protection is reduced.", "Protection is no longer reduced",
        "The guard can act, but its funds, its gas or the daily limit fall short.",
        "`keeper guard explain ADDRESS` shows what is short.",
        raise_after_s=20.0,
    ),
    "unguarded": AlertKind(
        ACT, MAY_FAIL, "guard", "A loan is not guarded.", "The loan is guarded, excluded or repaid",
        "A guarded address has a further loan. It is only a note if you named single venues, none"
        " of them is repaid, and the last search found the loan above its trigger.",
        "Run the alert's command, which guards the loan or excludes it.",
        raise_after_s=12.0,
    ),
    "idle": AlertKind(
        SOON, FAILS, "idle", "Your keeper has no work.", "Your keeper has work",
        "A standalone keeper guards no account, serves no orders and liquidates at no venue. If it"
        " guarded accounts before, its `guard.db` was lost.",
        "Run `keeper guard add ADDRESS` or `keeper venue add VENUE`, or restore a backup.",
        raise_after_s=20.0,
    ),
    "orders": AlertKind(
        SOON, NOTE, "orders", "A loan needs other orders.", "The orders suit the loan again",
        "A protected loan has ended or changed since its orders were signed.",
        "Run the alert's command, which signs and cancels only the difference.",
        raise_after_s=20.0,
    ),
    "doubt": AlertKind(
        SOON, NOTE, "guard", "A stop loss is in doubt.", "The stop loss is no longer in doubt",
        "Its loan was mostly repaid or may be another one, so it sells only as a last resort.",
        "Confirm or replace it with the alert's command.",
        raise_after_s=20.0,
    ),
    "blocked_stop": AlertKind(
        ACT, FAILS, "guard", "A stop loss cannot sell.", "No stop loss waits to sell",
        "The price has reached the stop, and the sale is not possible. The alert says why.",
        "Repay the loan and sell the collateral yourself.",
        raise_after_s=10.0,
    ),
    "sign_again": AlertKind(
        ACT, FAILS, "guard", "Sign an order again.", "No order must be signed again",
        "A stored unwind order is for the first helper contract, so it does not protect its loan.",
        "Sign a new order with the alert's command. It shows how to cancel the old one.",
    ),
    "expiry": AlertKind(
        SOON, NOTE, "guard", "An order expires soon.", "No needed order expires soon",
        "An order of a guarded account ends within seven days.",
        "Renew it with the alert's command.",
        raise_after_s=20.0,
    ),
    "unsearched": AlertKind(
        SOON, NOTE, "unsearched", "New loans may be missed.", "Loans are searched again",
        "The search for a guarded address's loans or funds has failed for two minutes.",
        "Remove the cause that the alert names.",
    ),
    "published": AlertKind(
        SOON, FAILS, "published", "Orders may be missed.", "All published orders are read",
        "The keeper serves published orders, and has not read all of a chain's logs or loans.",
        "Use an endpoint that answers, and allows more blocks in a query for logs, or run"
        " `keeper guard serve --off`.",
        starting_code="starting",
    ),
    "published_stop": AlertKind(
        SOON, NOTE, "published_stop", "A served stop is in doubt.", "No served stop is in doubt",
        "The keeper cannot identify the loan of a published stop loss, which therefore sells only"
        " as a last resort.",
        "Ask its owner to repeat `keeper guard add ADDRESS` with `--stop-loss PRICE`. If logs are"
        " unread, use an endpoint that allows more blocks in a query.",
        raise_after_s=20.0,
    ),
    # The owner gets one message, when the rescue has worked.
    "rescuing": AlertKind(
        SOON, MAY_FAIL, "guard", "A rescue is under way.", "The rescue has ended",
        "The guard is repaying, transferring or selling.",
        "Nothing. If it takes too long, the alert `overdue` follows.",
        raise_after_s=NEVER_S,
    ),
    "delta": AlertKind(
        ACT, MAY_FAIL, "guard", "A pair has an open delta.", "The guard sees no open delta",
        "The legs of a hedge no longer match, and the guard has not restored them.",
        "Return what you have moved, then match the sides, and check `keeper guard pairs`.",
        raise_after_s=10.0, alternates_with="uneven",
    ),
    "uneven": AlertKind(
        SOON, MAY_FAIL, "guard", "A pair is uneven.", "The pair is even again",
        "One side has grown or moved, or your net size is not the declared one. No order follows.",
        "Restore the sizes, or add a moved position to the pair as a further leg.",
        raise_after_s=10.0, alternates_with="delta",
    ),
    "carry": AlertKind(
        SOON, NOTE, "carry", "The carry is negative.", "The carry is positive again",
        "A hedged group has cost more in funding and interest than it earned.",
        "Keep it, or close it with `keeper guard close GROUP`.",
    ),
    # It is shown for a day. The liquidation has a message of its own.
    "liquidated": AlertKind(
        SOON, NOTE, "liquidated", "An account was liquidated.", "A day has passed",
        "A third party liquidated a guarded account, possibly while the keeper was down.",
        "Check the account and `keeper guard history`.",
        raise_after_s=NEVER_S,
    ),
    "cancellation": AlertKind(
        SOON, NOTE, "cancellation", "A cancellation is undone.", "The order has ended",
        "A reorg has undone the cancellation of a protection order or a bridge order.",
        "Repeat the command that renewed, removed or revoked the order.",
    ),
    "unfound_transfer": AlertKind(
        SOON, NOTE, "unfound_transfer", "A transfer was not found.",
        "The transfer was found, or a day has passed",
        "The guard has not found the transaction of another keeper's bridge transfer.",
        "The guard goes on searching. You can start that keeper, or complete it at its bridge.",
    ),
    "guard_gas": _note(
        "guard",
        "An account's protection is reduced by gas, which has its own alert.",
    ),
}

_EVERY_KEEPER = {
    "starting": AlertKind(
        UNKNOWN, FAILS, "starting", "Your keeper is starting.", "Your keeper has started",
        "The keeper has not read everything yet. A network node may also be waiting for a key"
        " ceremony.",
        "Wait. `keeper status` says for what.",
    ),
    "chain": AlertKind(
        ACT, FAILS, "chain", "A chain cannot be read.", "The chain is read again",
        "No endpoint of the chain gives a fresh, usable answer.",
        "`keeper doctor` tests each endpoint. Check the provider's key and quota.",
        raise_after_s=3.0,
    ),
    "endpoint": AlertKind(
        SOON, NOTE, "endpoint", "An RPC endpoint fails.", "The endpoint works again",
        "One of a chain's endpoints fails, lags or refuses requests.",
        "Run `keeper doctor`, and replace the endpoint if it lasts.",
    ),
    "gas": AlertKind(
        ACT, MAY_FAIL, "gas", "Your keeper lacks gas.", "There is gas again",
        "A sending account cannot pay for a transaction. It is only a note if no live duty uses"
        " the account, or if only the guard does.",
        "Send the amounts in the alert to the addresses in the alert.",
        starting_code="starting",
    ),
    "little_gas": AlertKind(
        SOON, NOTE, "little_gas", "Gas runs low.", "There is enough gas again",
        "A sending account holds less than the advised gas.",
        "`keeper wallet balances` gives the advice for each chain.",
    ),
    "signer": AlertKind(
        ACT, FAILS, "signer", "The signer is failing.", "Transactions are signed again",
        "The remote signer is down or refuses a key.",
        "Check the signer, and run `keeper doctor`.",
    ),
    "unmined": AlertKind(
        ACT, FAILS, "unmined", "Transactions are stuck.", "No transaction is stuck",
        "For 15 s, a transaction could not be simulated, sent or paid for, or has stayed unmined"
        " after three blocks. Waiting for the fee to fall below a cap does not count.",
        "If an endpoint accepts transactions and drops them, add another provider.",
        raise_after_s=0.0,
    ),
    "clock": AlertKind(
        SOON, NOTE, "clock", "Your clock is wrong.", "The clock is right again",
        "The machine's clock disagrees with the chains' timestamps.",
        "Switch on time synchronisation.",
    ),
    "disk": AlertKind(
        ACT, FAILS, "disk", "The disk is full.", "The disk has free space again",
        "The disk of the home has less than 256 MiB free.",
        "Free some space. The keeper then resumes by itself.",
    ),
    "little_disk": AlertKind(
        SOON, NOTE, "little_disk", "Disk space is low.", "The disk has free space again",
        "The disk of the home has less than 2 GiB free.",
        "Free some space. Old files in `records` serve only backtests and replays.",
    ),
    "database_reader": AlertKind(
        SOON, NOTE, "database_reader", "A reader fills the disk.",
        "The database's write-ahead log is small again",
        "A database's write-ahead log exceeds 128 MiB, because another program's open read"
        " transaction blocks its checkpoint.",
        "End that program or its transaction. The log then shrinks by itself.",
    ),
    "unwritten": AlertKind(
        ACT, FAILS, "unwritten", "Database writes fail.", "The database can be written again",
        "The disk fails, or another program writes to the keeper's database.",
        "Stop the other program, or repair the disk and restore a backup.",
    ),
    "database": AlertKind(
        UNKNOWN, FAILS, "database", "Your keeper waits.", "",
        "The keeper has stopped until its database can be written.",
        "See `disk` and `unwritten`, one of which is announced.",
        raise_after_s=NEVER_S,
    ),
    "slow": AlertKind(
        SOON, NOTE, "slow", "Your keeper is too slow.", "Your keeper is fast enough again",
        "The machine is overloaded, so the keeper or a policy runs late.",
        "Stop other programs, or use a machine with more cores.",
    ),
    "component": AlertKind(
        ACT, FAILS, "component", "A component has failed.", "The component works again",
        "A part of the keeper ended with an unexpected error and is being restarted.",
        "Report it with the traceback from the log.",
        raise_after_s=0.0,
    ),
    "notify": AlertKind(
        SOON, NOTE, "notify", "Messages do not arrive.", "Messages arrive again",
        "A notification target does not accept messages, or the heartbeat URL keeps failing.",
        "Check the URL under `[notify]`. `keeper notify test` tries the targets.",
    ),
    "stopping": AlertKind(
        UNKNOWN, FAILS, "stopping", "Your keeper is stopping.", "",
        "The keeper finishes its open bids before it stops.",
        "Wait.",
        raise_after_s=NEVER_S,
    ),
}

_POLICIES = {
    "venue": AlertKind(
        SOON, FAILS, "venue", "A venue has an error.", "The venue works again",
        "A venue cannot be read or liquidated on, or its book misses too much of the market's"
        " debt.",
        "`keeper status` gives the reason.",
        starting_code="starting",
    ),
    "policy": AlertKind(
        SOON, MAY_FAIL, "policy", "A policy fails.", "The policy works again",
        "A policy does not load, raises an error or takes too long. It is only a note for 10 s"
        " after the policy has worked, and while its mode is off.",
        "Read its traceback in the log, and run `keeper policy check NAME`.",
        starting_code="starting",
    ),
    "policy_settings": AlertKind(
        SOON, NOTE, "policy_settings", "New settings are refused.", "The new settings are in use",
        "A changed setting is invalid, so the policy or the whole keeper keeps its earlier ones.",
        "Correct `keeper.toml`, and send SIGHUP.",
    ),
    "policy_note": _note(
        "policy",
        "A policy is paused, lets orders expire, or has a file that differs from the running code.",
    ),
}

_NETWORK = {
    "phase": AlertKind(
        UNKNOWN, FAILS, "{subject}", "No epoch is active.", "",
        "The keeper is in the phase `starting`, `waiting`, `ceremony` or `registering`, which is"
        " the code.",
        "Wait. `keeper status` says for what.",
        raise_after_s=NEVER_S,
    ),
    "quorum": AlertKind(
        ACT, FAILS, "peers", "Consensus has no quorum.", "Consensus has a quorum again",
        "This member reaches too few others.",
        "`keeper network peers` shows which are missing. Check the p2p port and the bootstrap"
        " addresses.",
    ),
    "halted": AlertKind(
        ACT, FAILS, "no_final_view", "The network has halted.", "Enough members vote again",
        "Too few members vote, so no view becomes final.",
        "The alert names them. Ask their operators to run `keeper doctor`. After lost vote logs,"
        " see `keeper network committee resume`.",
    ),
    "stuck": AlertKind(
        SOON, FAILS, "no_final_view", "Your keeper is behind.", "Your keeper keeps up again",
        "The network has enough voters, but no view becomes final on this keeper.",
        "See `keeper audit view` and `keeper network peers`.",
    ),
    "no_final_view": AlertKind(
        UNKNOWN, FAILS, "no_final_view", "No view is final.", "",
        "No view has become final for 10 s, while the keeper starts, catches up or has no quorum.",
        "Wait. If it lasts, `stuck` or `halted` follows.",
        raise_after_s=NEVER_S,
    ),
    "unsealed": AlertKind(
        SOON, FAILS, "no_sealed_view", "No views are sealed.", "Views are sealed again",
        "Views become final without a seal, so no decision reaches the chains.",
        "`keeper network peers` shows which signers are missing.",
    ),
    "no_sealed_view": AlertKind(
        UNKNOWN, FAILS, "no_sealed_view", "No view is sealed.", "",
        "No view has been sealed for 10 s, while views are not final or the keeper catches up.",
        "Wait. If it lasts, `unsealed` follows.",
        raise_after_s=NEVER_S,
    ),
    "seal_gap": AlertKind(
        SOON, NOTE, "seal_gap", "Sealing falls behind.", "Sealing has caught up",
        "More than 20 final views lack their seal.",
        "Check the members' links and load with `keeper network peers`.",
    ),
    "held_back": AlertKind(
        SOON, FAILS, "held_back", "Your keeper is held back.", "Your keeper takes part again",
        "No peer supplies a state that the keeper lacks, it lost its vote log, or its key has cast"
        " a vote that its database does not record.",
        "Stop any other keeper that has the same keys, and see `keeper network peers`.",
        raise_after_s=20.0,
    ),
    "not_validating": AlertKind(
        SOON, FAILS, "not_validating", "No view is validated.",
        "Your keeper validates views again",
        "Views become final, but this keeper has derived none of them for 20 s. It takes their"
        " state from peers, and cannot bid.",
        "`keeper status` shows which chain lags or differs. If none does, the machine is too slow.",
        raise_after_s=20.0,
        starting_code="starting",
    ),
    "index_differs": AlertKind(
        SOON, MAY_FAIL, "index_differs", "An endpoint gave bad logs.",
        "The index has matched the agreed roots for ten minutes",
        "A chain's index has another root than the members agreed on. The keeper repairs the"
        " index, and is not ready until then.",
        "Replace the endpoint that the alert names, or add a second provider.",
        raise_after_s=0.0,
    ),
    "last_spare": AlertKind(
        SOON, NOTE, "last_spare", "No member can fail now.",
        "The network tolerates a failure again",
        "The network halts if one more member stops voting or signing.",
        "Contact the operators of the members that the alert names.",
        raise_after_s=20.0,
    ),
    "bad_shares": AlertKind(
        SOON, NOTE, "bad_shares", "A member cannot sign.", "Every linked member can sign again",
        "A member's key share is from before a resharing, or its signature shares are invalid.",
        "Ask its operator to restart it with this release, which repairs the share.",
        raise_after_s=20.0,
    ),
    "key_share": AlertKind(
        ACT, FAILS, "key_share", "Your keeper cannot sign.", "Your keeper has its key share",
        "This member lacks a current key share, and no peer supplies the record that restores it.",
        "Give `recovery-EPOCH.bin` of another operator or of a later backup to"
        " `keeper network committee recover RECORD --home HOME`.",
        starting_code="starting",
    ),
    "key_backup": AlertKind(
        SOON, NOTE, "key_backup", "A key has no backup.", "A backup has the key",
        "A key ceremony has ended since the last backup. If all keepers returned to earlier"
        " backups, the key and the vaults' funds could be lost.",
        "Run `keeper backup create FILE`, and keep the file on another machine.",
    ),
    "key_record": AlertKind(
        ACT, MAY_FAIL, "key_record", "A pending key is missing.", "No pending key is missing",
        "A committee change waits on a chain, and no linked keeper has the record of its key."
        " Anyone can activate it after the timelock. It is only a note until a chain has done so.",
        "Give `recovery-EPOCH.bin` of another operator or of a later backup to"
        " `keeper network committee recover RECORD --home HOME`."
        " The alert says what else replaces the key.",
        raise_after_s=20.0,
    ),
    "keys_differ": AlertKind(
        ACT, FAILS, "keys_differ", "The chains' keys differ.", "The chains have one key",
        "One chain has installed the next key, and another chain has no proposal of it. The old"
        " key expires on the first chain, and the new one works only once all chains have it.",
        "Follow the alert's step. If the change cannot be completed, ask all users to withdraw.",
        raise_after_s=20.0,
    ),
    "pool_insolvent": AlertKind(
        ACT, NOTE, "pool_insolvent", "A pool cannot pay gains.", "The pool is solvent again",
        "Its traders' gains exceed its funds. They bear the shortfall after an hour.",
        "Check the prices. `deposit_for` on a vault gives the pool's account funds.",
        raise_after_s=10.0,
    ),
    "pool_cover": AlertKind(
        SOON, NOTE, "pool_cover", "A pool's cover is low.", "The pool is covered again",
        "Its cover is below 2. Below 1, keepers close the largest gains.",
        "Find lenders for it. The alert gives the amount and the command.",
        raise_after_s=10.0,
    ),
    "advance_lost": AlertKind(
        SOON, NOTE, "advance_lost", "An advance is lost.", "The allowance is free again",
        "A deposit that backed credit has vanished before it was final. It keeps its share of the"
        " chain's allowance, so other deposits may wait for finality.",
        "Ask the governor to review the chain's `confirmations`, and to change its `allowance`.",
    ),
    "answers_full": AlertKind(
        SOON, NOTE, "answers_full", "Answers are left out.",
        "All answers count again",
        "The agreed state or a member's report has no room for further unfinalized deposits and"
        " trades. The smallest accounts can be liquidated although they have answered their margin"
        " calls.",
        "Pass the alert's advice on to traders near liquidation.",
    ),
    "orders_unread": AlertKind(
        ACT, FAILS, "orders_unread", "Orders cannot be executed.", "No read for orders fails",
        "For 20 s, a member has failed to read, simulate or fill traders' stops or waiting orders.",
        "`keeper doctor` tests each endpoint. Other members take over meanwhile.",
        raise_after_s=3.0,
    ),
    "books": AlertKind(
        SOON, NOTE, "books", "Exchanges cannot be read.", "The exchanges are read again",
        "This member has had fewer than three live books of a market for 30 s. If a quorum lacks"
        " them, orders wait for the feed.",
        "Run `keeper doctor`, which shows each book's age, and check this machine's clock.",
    ),
    "head_logs": AlertKind(
        SOON, NOTE, "head_logs", "New logs cannot be read.", "New logs are read again",
        "This member cannot read a chain's unfinalized logs. It fills no new orders there, and"
        " reports no requests for credit or answers to margin calls.",
        "Run `keeper doctor`, and add a second provider.",
    ),
    "overdue_work": AlertKind(
        SOON, NOTE, "overdue_work", "Work is overdue.", "No work is overdue for that cause",
        "A withdrawal, decision, transfer, due call or periodic check has passed its expected time,"
        " or a policy keeps skipping its work. The alert names the age and the last cause.",
        "Remove that cause if it is your keeper's. Otherwise tell the owner or the governor.",
        raise_after_s=20.0,
    ),
    "backlog": AlertKind(
        SOON, NOTE, "backlog", "The network has a backlog.", "The backlog has cleared",
        "An unhealthy account has not been liquidated for a minute, or a queue of decisions or"
        " deposits is full. The alert names the cause.",
        "Add keepers or bond, or propose a higher value for the parameter that the alert names.",
        raise_after_s=10.0,
    ),
    "votes": AlertKind(
        INFO, NOTE, "votes_missing", "A keeper does not vote.", "The keeper votes again",
        "A connected member has stopped voting.",
        "Ask its operator to run `keeper doctor`.",
    ),
    "turned_away": AlertKind(
        SOON, NOTE, "turned_away", "Members refuse this node.", "A member admits this node",
        "Members answer and then close the connection. Their places for peers without a final"
        " bond are taken, or they have banned this peer.",
        "Wait for a free place, or post a bond.",
        raise_after_s=10.0,
    ),
    "member": AlertKind(
        INFO, NOTE, "member", "A keeper is unreachable.", "The keeper is back",
        "There is no connection to a member.",
        "See `keeper network peers`.",
    ),
    "chain_behind": AlertKind(
        ACT, FAILS, "chain_behind", "Chain indexing lags.", "Chain indexing has caught up",
        "This keeper indexes a chain more slowly than the chain grows.",
        "Use faster endpoints or a larger plan.",
        raise_after_s=0.0,
    ),
    "slow_endpoints": AlertKind(
        SOON, FAILS, "chain_behind", "RPC endpoints are slow.", "The endpoints are fast again",
        "A chain's endpoints take 2 s or more to answer, so this keeper's liquidations are late.",
        "Use faster endpoints or a larger plan.",
    ),
    "observations": AlertKind(
        SOON, NOTE, "observations", "Your keeper loses rewards.", "Observations are in time again",
        "Fewer than 85 % of the newest final blocks have this member's observation.",
        "Check the clock, the machine's load, and the round trips in `keeper network peers`.",
    ),
    "uncertified": AlertKind(
        SOON, NOTE, "uncertified", "Your bids come too late.", "Bids are no longer missed",
        "This keeper's bid commitments reach consensus after their round.",
        "Check the machine's load, and the round trips in `keeper network peers`.",
    ),
    "behind": AlertKind(
        SOON, NOTE, "behind", "Your keeper ranks last.", "Your keeper competes again",
        "The keeper did not execute an award or reveal a bid, and ranks last for a time.",
        "`keeper network bond status` gives the reason and the end.",
    ),
    "ceremony": AlertKind(
        SOON, NOTE, "wait_ceremony", "A key ceremony is stuck.", "The key ceremony has ended",
        "A key ceremony waits for a member to which there is no connection.",
        "See `keeper network peers`.",
    ),
    "barred": AlertKind(
        SOON, NOTE, "wait_barred", "Your keeper is barred.", "Your keeper is no longer barred",
        "The keeper missed a key ceremony, and is excluded from the next one.",
        "Keep it running and reachable.",
    ),
    "address": AlertKind(
        SOON, NOTE, "address", "Your address has changed.", "The address is right again",
        "Peers reach this keeper only at an address that it does not announce.",
        "Set `p2p.announce` to the new address, or to a DNS name.",
    ),
    "outdated": AlertKind(
        ACT, FAILS, "outdated", "A new release is needed.",
        "The release has the network's rules again",
        "The network runs a later rule set than this release has, so the keeper cannot follow it.",
        "Install a newer release.",
    ),
    "rules_differ": AlertKind(
        SOON, MAY_FAIL, "rules_differ", "Members' releases differ.",
        "All members run the same rules again",
        "The named members run another rule set. It is only a note while a quorum runs this"
        " keeper's. Nothing is sealed while no release has a quorum.",
        "Upgrade all members to the same release.",
    ),
    "leaving": AlertKind(
        SOON, NOTE, "leaving", "Your keeper is leaving.", "Your keeper is no longer leaving",
        "The keeper's bond is unbonding.",
        "`keeper network bond status` says when it can be withdrawn.",
    ),
    "tombstoned": AlertKind(
        ACT, FAILS, "tombstoned", "Your bond was slashed.", "The keeper has a bond again",
        "The keeper signed two conflicting votes, and is banned for good.",
        "Never run one home on two machines. `keeper network bond status` shows what remains.",
    ),
    "breaker": AlertKind(
        SOON, MAY_FAIL, "breaker", "A breaker has tripped.", "The breaker has been reset",
        "A circuit breaker restricts some actions. The keeper is not ready while feeds leave a"
        " price in doubt, because liquidations then wait.",
        "The command in the alert says which, and for how long.",
        raise_after_s=3.0,
    ),
    "stolen": AlertKind(
        ACT, MAY_FAIL, "stolen", "The group key is stolen.", "The group key was replaced",
        "The group key sealed a decision that no keeper made. The members revoke it and generate"
        " a new one. It is only a note once every chain has revoked the key, which a Bitcoin chain"
        " cannot do.",
        "Find out whether your key files were copied.",
        raise_after_s=3.0,
    ),
    "coins_unmoved": AlertKind(
        ACT, NOTE, "coins_unmoved", "Bitcoin has not moved.",
        "No bitcoin is overdue under the previous key",
        "Coins have stayed under the previous group key for over a day. Members cannot spend them"
        " after the next rotation, which waits seven days at most.",
        "Ask every member of the previous committee to run, and to check its Bitcoin node with"
        " `keeper doctor`. The log line `payment_not_signed` shows a member that refuses to sign.",
    ),
    "coins_stranded": AlertKind(
        SOON, NOTE, "coins_stranded", "Bitcoin cannot be spent.",
        "No bitcoin is under a retired key",
        "Coins are under a retired group key, for which no member signs.",
        "Tell the depositors. Only their exit keys recover the coins.",
    ),
    "conservation": AlertKind(
        ACT, FAILS, "conservation", "Funds do not add up.", "The accounting checks pass again",
        "The snapshot's balances of a token differ from what the contracts hold.",
        "Rule out a faulty endpoint with `keeper doctor`, and warn the other operators.",
        raise_after_s=15.0,
    ),
    "rule": AlertKind(
        ACT, FAILS, "rule", "A decision rule fails.", "Every decision rule works again",
        "A rule raised an error while the snapshot was derived.",
        "Report it with the output of `keeper status --json`.",
    ),
    "margin_engine": AlertKind(
        SOON, NOTE, "margin_engine", "Margin engines disagree.", "The margin engines agree",
        "The vectorised engine computed another margin than the reference engine. The keeper uses"
        " only the reference engine, which is about ten times slower.",
        "Reinstall numpy, test the machine's memory, and restart the keeper. Report it if it"
        " returns.",
    ),
    "duty": AlertKind(
        ACT, FAILS, "duty", "A duty cannot be filled.", "The duties can be filled",
        "The keeper is on duty for a standby order, and lacks inventory, gas, fast enough"
        " endpoints or a current reading of the loan.",
        "Remove the cause that the alert names. A miss costs the penalty.",
        raise_after_s=10.0,
    ),
    "duty_late": AlertKind(
        ACT, FAILS, "duty_late", "A standby fill is late.", "No standby fill is late",
        "An order for which the keeper is on duty has needed a fill for 10 s.",
        "Remove the cause that the alert names. The keeper tries again until the request expires.",
        raise_after_s=0.0,
    ),
    "standby": _note(
        "standby",
        "The keeper does not bid for some standby orders, or a payout is held.",
    ),
    "wait": _note("wait_{subject}", "The keeper or its committee waits, for example for bonds."),
    "no_view_yet": _note(
        "no_view_yet",
        "The keeper has seen no view since its start or the committee change.",
    ),
    "last_seal": _note(
        "last_seal",
        "Names the newest stored seal, until the keeper sees a new one.",
    ),
    "chain_waits": _note("chain_waits", "A chain's index waits for a block, as expected."),
    "unproven": _note(
        "unproven",
        "A chain's endpoints serve no state proofs, so its index is not audited.",
    ),
    "logs_unconfirmed": _note(
        "logs_unconfirmed",
        "A chain's logs lack the confirmation of a second endpoint.",
    ),
}
# fmt: on

KIND_GROUPS = {
    "Guard": _GUARD,
    "Every keeper": _EVERY_KEEPER,
    "Liquidator and policies": _POLICIES,
    "Network": _NETWORK,
}
ALERT_KINDS = {name: kind for group in KIND_GROUPS.values() for name, kind in group.items()}
