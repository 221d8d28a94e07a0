"""Why a command needs no set-up. Each list has the last words of the commands of one group."""


def _of(group: str, names: str) -> tuple[str, ...]:
    return tuple(f"{group} {name}".strip() for name in names.split())


MOVES_NO_MONEY = {
    "It sends one vote, which has no terms.": ("network approve lift",),
    "It only reads, and prints what it has read.": (
        *_of("", "status doctor portfolio top mcp"),
        *_of("wallet", "balances income"),
        *_of("guard", "list explain history pairs"),
        *_of("guard standby", "quote show"),
        *_of("bridge", "list transfers"),
        *_of("venue", "list report"),
        *_of("tx", "list show explain"),
        *_of("network", "costs verify peers"),
        *_of("network bond", "status"),
        *_of("network committee", "status"),
        *_of("network parameters", "show"),
        *_of("network governor", "show"),
        *_of("network approve", "list"),
        *_of("network vault", "show"),
        *_of("network auction", "list show"),
        *_of("network hedge", "show plan explain"),
        *_of("policy", "list schema explain tasks view versions"),
        *_of("trade account", "show trace"),
        *_of("trade intent", "status"),
        *_of("trade flow", "check status trace"),
        *_of("trade pool", "show rates"),
        *_of("trade solvency", "verify open"),
        *_of("audit", "risk view replay"),
        *_of("audit snapshot", "show verify"),
        *_of("audit breaker", "list explain"),
        *_of("audit evidence", "list verify"),
        *_of("route", "lanes pools check rebalance quote explain"),
        *_of("notify", "events"),
        *_of("service", "show"),
    ),
    "It only writes a file, which moves nothing until another command uses it.": (
        *_of("wallet", "export"),
        *_of("venue", "export new"),
        *_of("network", "new"),
        *_of("network committee", "card create"),
        *_of("policy", "new download convert days"),
        *_of("trade flow", "plan reduce draft"),
        *_of("trade solvency", "ask prove"),
        *_of("audit snapshot", "prove"),
        *_of("service", "install"),
    ),
    "It simulates, on models, records or local forks, and signs nothing for a real chain.": (
        *_of("guard", "rehearse backtest"),
        *_of("policy", "check backtest compare sweep rivals replay shadow drill"),
    ),
    "It acts only on a devnet's local chains and test tokens.": (
        *_of("devnet", "up chains status shock fund advance down"),
        *_of("devnet coins", "send wallet"),
    ),
    "It adds borrowers to a list, and each position is still read from the chain.": (
        "venue import",
    ),
    "It only sends a message.": ("notify test",),
}

TESTED = {
    "integration/guard/test_guard_tutorial.py"
    "::test_the_tutorial_guards_a_loan_with_funds_from_another_chain": (
        *_of("guard", "revoke remove"),
        "wallet withdraw",
    ),
    "integration/guard/test_guard_intents.py::test_a_stop_loss_serves_only_its_own_loan": (
        "guard confirm",
    ),
    "integration/guard/test_guard_exchanges.py"
    "::test_close_and_unpair_take_the_names_that_declared_a_group": ("guard unpair",),
    "integration/guard/test_guard_exchanges.py"
    "::test_an_uneven_group_shows_its_closing_and_a_reversed_leg_is_refused": ("guard close",),
    "integration/guard/test_standby_tutorial.py"
    "::test_the_readers_policy_wins_the_duty_rescues_the_loan_and_is_repaid": (
        "guard standby cancel",
    ),
    "simulation/faults/test_faults.py::test_every_pinned_case_passes": _of(
        "guard standby", "escape claim"
    ),
    "integration/routing/test_wallet_and_bridge_cli.py"
    "::test_usdc_is_bridged_withdrawn_and_its_key_exported": _of("bridge", "add test"),
    "simulation/routing/test_route_own_funds.py::test_an_operator_can_write_off_a_lost_shipment": (
        "bridge forget",
    ),
    "integration/devnet/test_rehearsal.py::test_the_guide_founds_pays_and_releases_a_bond": (
        *_of("network", "deploy found"),
    ),
    "integration/node/test_standalone.py::test_a_standalone_home_can_join_a_network": (
        "network join",
    ),
    "integration/governance/test_bond_cli.py::test_a_bond_is_posted_and_withdrawn": _of(
        "network bond", "register post leave withdraw unjail claim"
    ),
    "integration/governance/test_frost_committee.py"
    "::test_operators_generate_one_key_and_never_overwrite_it": _of(
        "network committee", "accept reshare recover"
    ),
    "integration/network/test_runbook.py::test_every_command_of_the_page_does_its_job": (
        *_of("backup", "create restore"),
        "network committee resume",
    ),
    "integration/governance/test_governor_cli.py::test_a_key_pauses_resumes_and_hands_over": _of(
        "network governor", "pause resume hand-over accept"
    ),
    "integration/governance/test_governor_cli.py::test_the_governor_lifts_a_curse_in_version_6": (
        "network governor lift",
    ),
    "unit/cli/network/test_approve.py"
    "::test_a_running_member_sees_each_approval_and_its_withdrawal": (
        _of("network approve", "proposal member removal pause exclusion")
    ),
    "integration/governance/test_governor_cli.py"
    "::test_the_governor_excludes_any_feed_but_an_assets_last_in_version_6": _of(
        "network governor", "exclude-feed include-feed"
    ),
    "integration/governance/test_governor_cli.py"
    "::test_a_safe_and_a_timelock_execute_the_printed_calls": ("network parameters propose",),
    "integration/governance/test_vault_cli.py::test_a_vault_is_migrated_by_commands": _of(
        "network vault", "new guard hand-over move"
    ),
    "integration/policies/test_policy_control.py"
    "::test_code_that_fails_its_check_or_its_shadow_run_is_refused": ("policy swap",),
    "integration/policies/test_policy_control.py"
    "::test_an_edit_runs_only_after_a_swap_and_a_rollback_undoes_it": ("policy rollback",),
    "integration/policies/test_policy_control.py"
    "::test_a_pause_survives_a_restart_and_a_stop_waits_for_open_bids": _of(
        "policy", "pause resume"
    ),
    "integration/policies/test_policy_cli.py::test_a_new_policy_begins_in_shadow_mode": (
        "policy promote",
    ),
    "integration/policies/test_policy_signals.py"
    "::test_a_signal_reaches_the_policy_survives_a_restart_and_is_replayed": ("policy signal",),
    "integration/trader/test_trader_page.py"
    "::test_a_devnet_gets_its_own_funded_key_and_ctrl_c_names_what_it_ends": ("trade page",),
    "integration/trader/test_trader_client.py"
    "::test_a_deposit_by_command_is_shown_with_its_margin": ("trade account deposit",),
    "integration/trader/test_trader_defaults.py::test_an_account_trades_and_withdraws": (
        *_of("trade account", "credit order withdraw"),
        "trade intent hold",
    ),
    "integration/trader/test_trader_defaults.py"
    "::test_a_transfer_locks_little_more_than_it_delivers": (
        *_of("trade intent", "deliver withdraw"),
    ),
    "integration/trader/test_trader_defaults.py::test_a_protection_without_any_means_is_refused": (
        "trade intent protect",
    ),
    "integration/trader/test_trader_triggers.py"
    "::test_a_shorts_stops_are_set_with_the_order_changed_shown_and_named_in_the_history": (
        "trade account triggers",
    ),
    "contracts/flows/test_flow_cli.py::test_an_owner_orders_a_trade_and_may_fill_it": (
        "trade account fill",
    ),
    "integration/trader/test_large_withdrawals.py"
    "::test_an_exit_pays_every_chain_without_keepers_and_can_be_repeated": ("trade account exit",),
    "integration/trader/test_trader_client.py"
    "::test_an_interrupted_order_is_opened_once_and_ends_in_a_refund": ("trade intent resume",),
    "contracts/flows/test_flow_manual_commands.py::test_anyone_can_open_a_signed_order": _of(
        "trade intent", "sign open-for"
    ),
    "contracts/flows/test_flow_cli.py::test_an_intent_is_opened_and_followed": (
        "trade intent open",
    ),
    "contracts/flows/test_flow_manual_commands.py"
    "::test_an_input_is_refunded_by_escape_and_owed_tokens_are_collected": _of(
        "trade intent", "escape collect"
    ),
    "contracts/flows/test_flow_cli.py"
    "::test_deposits_come_first_and_a_lock_waits_for_all_of_them": _of("trade flow", "lock pay"),
    "integration/trader/test_trader_client.py::test_pool_requests_and_flows_need_no_home": _of(
        "trade flow", "open escape"
    ),
    "contracts/flows/test_flow_cli.py"
    "::test_a_liquidity_provider_lends_leaves_and_sees_its_shares": _of("trade pool", "lend leave"),
    "integration/devnet/test_devnet_guides.py::test_coins_are_deposited_and_withdrawn": _of(
        "trade bitcoin", "key register address ask exit"
    ),
    "contracts/flows/test_flow_manual_commands.py::test_anyone_can_submit_a_certified_decision": (
        "audit snapshot relay",
    ),
    "unit/cli/network/test_auction.py"
    "::test_challenge_reports_whether_the_chain_contradicts_the_header": ("audit challenge",),
    "unit/cli/audit/test_consensus_commands.py::test_a_missing_or_invalid_pair_is_not_submitted": (
        "audit evidence submit",
    ),
}
"""The commands that a test below `tests/` runs with their default terms.

Such a test gives only the options that the command cannot work without, and those that name the
home, the wallet or a local service, that confirm, or that choose the output or the waiting.
"""
