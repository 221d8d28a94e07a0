{
 "groups": [
  {
   "name": "keeper",
   "rules": [
    {
     "alert": "KeeperDown",
     "expr": "up{job=\"keeper\"} == 0",
     "for": "15s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Your keeper is silent.",
      "description": "{{ $labels.instance }} does not answer. Check that it is running: keeper status"
     }
    },
    {
     "alert": "KeeperFloor",
     "expr": "keeper_trouble{kind=\"floor\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "An account is in danger.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Repay debt or add margin yourself. `keeper guard explain ADDRESS` shows why the guard does not. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperFunds",
     "expr": "keeper_trouble{kind=\"funds\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A guard lacks funds.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Send the token that the alert names. `keeper wallet balances` prints the address. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperLimit",
     "expr": "keeper_trouble{kind=\"limit\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A daily limit is used up.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run the command in the alert, which raises the limit. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperOverdue",
     "expr": "keeper_trouble{kind=\"overdue\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A rescue is overdue.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Repay or add margin yourself if you can, and read `keeper guard history`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperSlowRescue",
     "expr": "keeper_trouble{kind=\"slow_rescue\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A rescue is slow.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Repay yourself if the price keeps falling. Funds on the loan's own chain avoid the wait. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnread",
     "expr": "keeper_trouble{kind=\"unread\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "An account cannot be read.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run `keeper doctor`, and add a second provider. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnprotected",
     "expr": "keeper_trouble{kind=\"unprotected\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "An account is unprotected.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Follow the alert's step, such as sending funds. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDegraded",
     "expr": "keeper_trouble{kind=\"degraded\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Protection is reduced.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper guard explain ADDRESS` shows what is short. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnguarded",
     "expr": "keeper_trouble{kind=\"unguarded\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A loan is not guarded.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run the alert's command, which guards the loan or excludes it. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperIdle",
     "expr": "keeper_trouble{kind=\"idle\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper has no work.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run `keeper guard add ADDRESS` or `keeper venue add VENUE`, or restore a backup. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperOrders",
     "expr": "keeper_trouble{kind=\"orders\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A loan needs other orders.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run the alert's command, which signs and cancels only the difference. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDoubt",
     "expr": "keeper_trouble{kind=\"doubt\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A stop loss is in doubt.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Confirm or replace it with the alert's command. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBlockedStop",
     "expr": "keeper_trouble{kind=\"blocked_stop\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A stop loss cannot sell.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Repay the loan and sell the collateral yourself. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperSignAgain",
     "expr": "keeper_trouble{kind=\"sign_again\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Sign an order again.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Sign a new order with the alert's command. It shows how to cancel the old one. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperExpiry",
     "expr": "keeper_trouble{kind=\"expiry\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "An order expires soon.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Renew it with the alert's command. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnsearched",
     "expr": "keeper_trouble{kind=\"unsearched\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "New loans may be missed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Remove the cause that the alert names. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperPublished",
     "expr": "keeper_trouble{kind=\"published\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Orders may be missed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Use an endpoint that answers, and allows more blocks in a query for logs, or run `keeper guard serve --off`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperPublishedStop",
     "expr": "keeper_trouble{kind=\"published_stop\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A served stop is in doubt.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Ask its owner to repeat `keeper guard add ADDRESS` with `--stop-loss PRICE`. If logs are unread, use an endpoint that allows more blocks in a query. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperRescuing",
     "expr": "keeper_trouble{kind=\"rescuing\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A rescue is under way.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Nothing. If it takes too long, the alert `overdue` follows. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDelta",
     "expr": "keeper_trouble{kind=\"delta\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A pair has an open delta.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Return what you have moved, then match the sides, and check `keeper guard pairs`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUneven",
     "expr": "keeper_trouble{kind=\"uneven\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A pair is uneven.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Restore the sizes, or add a moved position to the pair as a further leg. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperCarry",
     "expr": "keeper_trouble{kind=\"carry\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "The carry is negative.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Keep it, or close it with `keeper guard close GROUP`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperLiquidated",
     "expr": "keeper_trouble{kind=\"liquidated\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "An account was liquidated.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the account and `keeper guard history`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperCancellation",
     "expr": "keeper_trouble{kind=\"cancellation\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A cancellation is undone.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Repeat the command that renewed, removed or revoked the order. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnfoundTransfer",
     "expr": "keeper_trouble{kind=\"unfound_transfer\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A transfer was not found.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. The guard goes on searching. You can start that keeper, or complete it at its bridge. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperChain",
     "expr": "keeper_trouble{kind=\"chain\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A chain cannot be read.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper doctor` tests each endpoint. Check the provider's key and quota. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperEndpoint",
     "expr": "keeper_trouble{kind=\"endpoint\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "An RPC endpoint fails.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run `keeper doctor`, and replace the endpoint if it lasts. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperGas",
     "expr": "keeper_trouble{kind=\"gas\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Your keeper lacks gas.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Send the amounts in the alert to the addresses in the alert. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperLittleGas",
     "expr": "keeper_trouble{kind=\"little_gas\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Gas runs low.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper wallet balances` gives the advice for each chain. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperSigner",
     "expr": "keeper_trouble{kind=\"signer\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "The signer is failing.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the signer, and run `keeper doctor`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnmined",
     "expr": "keeper_trouble{kind=\"unmined\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Transactions are stuck.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. If an endpoint accepts transactions and drops them, add another provider. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperClock",
     "expr": "keeper_trouble{kind=\"clock\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your clock is wrong.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Switch on time synchronisation. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDisk",
     "expr": "keeper_trouble{kind=\"disk\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "The disk is full.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Free some space. The keeper then resumes by itself. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperLittleDisk",
     "expr": "keeper_trouble{kind=\"little_disk\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Disk space is low.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Free some space. Old files in `records` serve only backtests and replays. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDatabaseReader",
     "expr": "keeper_trouble{kind=\"database_reader\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A reader fills the disk.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. End that program or its transaction. The log then shrinks by itself. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnwritten",
     "expr": "keeper_trouble{kind=\"unwritten\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Database writes fail.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Stop the other program, or repair the disk and restore a backup. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperSlow",
     "expr": "keeper_trouble{kind=\"slow\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper is too slow.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Stop other programs, or use a machine with more cores. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperComponent",
     "expr": "keeper_trouble{kind=\"component\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A component has failed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Report it with the traceback from the log. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperNotify",
     "expr": "keeper_trouble{kind=\"notify\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Messages do not arrive.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the URL under `[notify]`. `keeper notify test` tries the targets. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperVenue",
     "expr": "keeper_trouble{kind=\"venue\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A venue has an error.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper status` gives the reason. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperPolicy",
     "expr": "keeper_trouble{kind=\"policy\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A policy fails.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Read its traceback in the log, and run `keeper policy check NAME`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperPolicySettings",
     "expr": "keeper_trouble{kind=\"policy_settings\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "New settings are refused.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Correct `keeper.toml`, and send SIGHUP. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperQuorum",
     "expr": "keeper_trouble{kind=\"quorum\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Consensus has no quorum.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper network peers` shows which are missing. Check the p2p port and the bootstrap addresses. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperHalted",
     "expr": "keeper_trouble{kind=\"halted\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "The network has halted.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. The alert names them. Ask their operators to run `keeper doctor`. After lost vote logs, see `keeper network committee resume`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperStuck",
     "expr": "keeper_trouble{kind=\"stuck\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper is behind.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. See `keeper audit view` and `keeper network peers`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUnsealed",
     "expr": "keeper_trouble{kind=\"unsealed\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "No views are sealed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper network peers` shows which signers are missing. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperSealGap",
     "expr": "keeper_trouble{kind=\"seal_gap\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Sealing falls behind.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the members' links and load with `keeper network peers`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperHeldBack",
     "expr": "keeper_trouble{kind=\"held_back\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper is held back.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Stop any other keeper that has the same keys, and see `keeper network peers`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperNotValidating",
     "expr": "keeper_trouble{kind=\"not_validating\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "No view is validated.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper status` shows which chain lags or differs. If none does, the machine is too slow. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperIndexDiffers",
     "expr": "keeper_trouble{kind=\"index_differs\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "An endpoint gave bad logs.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Replace the endpoint that the alert names, or add a second provider. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperLastSpare",
     "expr": "keeper_trouble{kind=\"last_spare\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "No member can fail now.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Contact the operators of the members that the alert names. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBadShares",
     "expr": "keeper_trouble{kind=\"bad_shares\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A member cannot sign.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Ask its operator to restart it with this release, which repairs the share. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperKeyShare",
     "expr": "keeper_trouble{kind=\"key_share\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Your keeper cannot sign.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Give `recovery-EPOCH.bin` of another operator or of a later backup to `keeper network committee recover RECORD --home HOME`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperKeyBackup",
     "expr": "keeper_trouble{kind=\"key_backup\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A key has no backup.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run `keeper backup create FILE`, and keep the file on another machine. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperKeyRecord",
     "expr": "keeper_trouble{kind=\"key_record\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A pending key is missing.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Give `recovery-EPOCH.bin` of another operator or of a later backup to `keeper network committee recover RECORD --home HOME`. The alert says what else replaces the key. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperKeysDiffer",
     "expr": "keeper_trouble{kind=\"keys_differ\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "The chains' keys differ.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Follow the alert's step. If the change cannot be completed, ask all users to withdraw. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperPoolInsolvent",
     "expr": "keeper_trouble{kind=\"pool_insolvent\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A pool cannot pay gains.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the prices. `deposit_for` on a vault gives the pool's account funds. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperPoolCover",
     "expr": "keeper_trouble{kind=\"pool_cover\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A pool's cover is low.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Find lenders for it. The alert gives the amount and the command. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperAdvanceLost",
     "expr": "keeper_trouble{kind=\"advance_lost\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "An advance is lost.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Ask the governor to review the chain's `confirmations`, and to change its `allowance`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperAnswersFull",
     "expr": "keeper_trouble{kind=\"answers_full\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Answers are left out.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Pass the alert's advice on to traders near liquidation. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperOrdersUnread",
     "expr": "keeper_trouble{kind=\"orders_unread\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Orders cannot be executed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper doctor` tests each endpoint. Other members take over meanwhile. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBooks",
     "expr": "keeper_trouble{kind=\"books\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Exchanges cannot be read.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run `keeper doctor`, which shows each book's age, and check this machine's clock. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperHeadLogs",
     "expr": "keeper_trouble{kind=\"head_logs\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "New logs cannot be read.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Run `keeper doctor`, and add a second provider. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperOverdueWork",
     "expr": "keeper_trouble{kind=\"overdue_work\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Work is overdue.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Remove that cause if it is your keeper's. Otherwise tell the owner or the governor. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBacklog",
     "expr": "keeper_trouble{kind=\"backlog\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "The network has a backlog.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Add keepers or bond, or propose a higher value for the parameter that the alert names. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperTurnedAway",
     "expr": "keeper_trouble{kind=\"turned_away\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Members refuse this node.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Wait for a free place, or post a bond. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperChainBehind",
     "expr": "keeper_trouble{kind=\"chain_behind\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Chain indexing lags.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Use faster endpoints or a larger plan. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperSlowEndpoints",
     "expr": "keeper_trouble{kind=\"slow_endpoints\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "RPC endpoints are slow.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Use faster endpoints or a larger plan. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperObservations",
     "expr": "keeper_trouble{kind=\"observations\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper loses rewards.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the clock, the machine's load, and the round trips in `keeper network peers`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperUncertified",
     "expr": "keeper_trouble{kind=\"uncertified\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your bids come too late.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Check the machine's load, and the round trips in `keeper network peers`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBehind",
     "expr": "keeper_trouble{kind=\"behind\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper ranks last.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper network bond status` gives the reason and the end. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperCeremony",
     "expr": "keeper_trouble{kind=\"ceremony\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A key ceremony is stuck.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. See `keeper network peers`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBarred",
     "expr": "keeper_trouble{kind=\"barred\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper is barred.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Keep it running and reachable. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperAddress",
     "expr": "keeper_trouble{kind=\"address\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your address has changed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Set `p2p.announce` to the new address, or to a DNS name. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperOutdated",
     "expr": "keeper_trouble{kind=\"outdated\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A new release is needed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Install a newer release. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperRulesDiffer",
     "expr": "keeper_trouble{kind=\"rules_differ\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Members' releases differ.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Upgrade all members to the same release. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperLeaving",
     "expr": "keeper_trouble{kind=\"leaving\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Your keeper is leaving.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. `keeper network bond status` says when it can be withdrawn. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperTombstoned",
     "expr": "keeper_trouble{kind=\"tombstoned\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Your bond was slashed.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Never run one home on two machines. `keeper network bond status` shows what remains. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperBreaker",
     "expr": "keeper_trouble{kind=\"breaker\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "A breaker has tripped.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. The command in the alert says which, and for how long. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperStolen",
     "expr": "keeper_trouble{kind=\"stolen\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "The group key is stolen.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Find out whether your key files were copied. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperCoinsUnmoved",
     "expr": "keeper_trouble{kind=\"coins_unmoved\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Bitcoin has not moved.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Ask every member of the previous committee to run, and to check its Bitcoin node with `keeper doctor`. The log line `payment_not_signed` shows a member that refuses to sign. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperCoinsStranded",
     "expr": "keeper_trouble{kind=\"coins_stranded\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Bitcoin cannot be spent.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Tell the depositors. Only their exit keys recover the coins. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperConservation",
     "expr": "keeper_trouble{kind=\"conservation\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "Funds do not add up.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Rule out a faulty endpoint with `keeper doctor`, and warn the other operators. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperRule",
     "expr": "keeper_trouble{kind=\"rule\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A decision rule fails.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Report it with the output of `keeper status --json`. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperMarginEngine",
     "expr": "keeper_trouble{kind=\"margin_engine\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "warning"
     },
     "annotations": {
      "summary": "Margin engines disagree.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Reinstall numpy, test the machine's memory, and restart the keeper. Report it if it returns. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDuty",
     "expr": "keeper_trouble{kind=\"duty\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A duty cannot be filled.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Remove the cause that the alert names. A miss costs the penalty. The keeper's dashboard shows the cause."
     }
    },
    {
     "alert": "KeeperDutyLate",
     "expr": "keeper_trouble{kind=\"duty_late\"} > 0",
     "for": "0s",
     "labels": {
      "severity": "critical"
     },
     "annotations": {
      "summary": "A standby fill is late.",
      "description": "{{ $labels.instance }} {{ $labels.about }}. Remove the cause that the alert names. The keeper tries again until the request expires. The keeper's dashboard shows the cause."
     }
    }
   ]
  }
 ]
}
