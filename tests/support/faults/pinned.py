"""The cases that have found a fault of the product. The tests and the gate run all of them."""

UNSEARCHABLE = (
    "unknown-error@arbitrum@eth_getLogs:4faf5bdc@20+inf"
    " unknown-error@arbitrum@eth_getBlockReceipts@20+inf"
)
"""Neither logs nor receipts show another keeper's transfer, until the case ends its faults."""

PINNED: dict[str, tuple[str, ...]] = {
    "published-order": (
        "unknown-error@base@eth_call:many-5d56@20+inf@venues/loans/balances.py:read",
        "alternating-nodes@base@eth_feeHistory@20+60",
        "reserve-paused@*@*@0+60",
    ),
    "swap-order": (
        "approval-withdrawn@base@eth_sendRawTransaction:b62da0b0@20+0",
        "http-429@base-2@eth_getTransactionReceipt@20+60",
    ),
    "trader": (
        "full-disk@venue@eth_chainId@20+60",
        "alternating-nodes@hub@eth_getBalance@20+60",
    ),
    "standby": (
        "unknown-error@arbitrum@eth_getLogs:4faf5bdc@20+inf"
        "@guard/orders/funding/foreign.py:find_departure",
        "empty-list@arbitrum@eth_getLogs:4faf5bdc@20+60",
        "clock-behind@*@*@19+0",
        UNSEARCHABLE,
    ),
    "bridge-outage": (
        "bridge-exhausted@*@*@0+0",
        "bridge-dead@*@*@0+0",
        "bridge-paused@*@*@0+0",
    ),
    "lent-out-liquidation": (
        "token-paused@base@eth_sendRawTransaction:00a718a9@20+60",
        "unknown-error@base@eth_call:70a08231@20+inf@venues/aave_v3/deferred_sales.py:_read_cash",
    ),
    "interest-liquidation": (),  # its run without faults was late
    "duty": (
        "sequencer-outage@venue@eth_call:many-88ed@0+60",
        "empty-list@venue@eth_getLogs:3e1615f1@20+60",
        "no-gas@*@*@0+0",
    ),
    "stop-loss": (
        "http-503@venue@eth_feeHistory@23.99+60",
        "kill-before@venue@eth_call:feaf968c@19.82+5 logs-pruned@venue@*@24.86+37",
        "unknown-error@venue@eth_getLogs:451d4ab5@20+inf@network/duties/head_logs.py:_read_checked",
        "unknown-error@venue@eth_call:eff4b60d@20+inf"
        "@network/duties/due_calls/sender.py:_simulate_batch",
    ),
    "empty-liquidation": (),  # its run without faults had a false event
    "member": (
        "sequencer-outage@venue@*@15+60",
        "too-many-logs@*@*@19+0",
        "clock-ahead@*@*@5+60",
        "clock-behind@*@*@5+60",
        "no-gas-urgent@*@*@0+0",
        "slow@venue@*@15+60",
        "no-answer@venue@eth_sendRawTransaction:25c32eff@20+60",
    ),
    "full-block": ("empty-list@venue@eth_getBlockReceipts@20+60",),
    "network-verify": (
        "http-429@hub@eth_getBlockByNumber:latest@2+60",
        "null@hub@eth_call:0f41e0d2@2+60",
        "no-answer@hub@eth_chainId@0+0",
        "empty-list@hub@eth_getLogs:28bdbdd3@2+60",
        "lag@hub@eth_getBlockByNumber:finalized@2+0",
    ),
    "network-doctor": ("null@hub@eth_call:0f41e0d2@2+60",),
    "vault-hand-over": (
        "full-disk@hub@eth_call:79416a39@2+60",
        "reorg@hub@eth_call:79416a39@2+0",
        "logs-pruned@hub@eth_getLogs:df524815@2+60",
        "null@hub@eth_call:0f41e0d2@2+60",
    ),
    "standby-browser-cancel": (
        "empty-list@venue@eth_getLogs:496930c7@6+60",
        "old-answer@venue@eth_call:7aebd2a8@6+60",
    ),
    "standby-show": ("lag@venue@eth_call:7aebd2a8@40+60",),
    "standby-browser-escape": (
        "alternating-nodes@hub@eth_getTransactionReceipt@6+60",
        "lag@hub@eth_getTransactionReceipt@6+60",
    ),
    "deposit-order": ("answer-lost@arbitrum@*@15+60",),
    "plug-in-rescue": ("gas-cap@base@eth_call:many-a653@20+60",),
    "missed-liquidation": (
        "http-503@base@eth_call:many-694a@0.01+60",
        "empty-list@base@eth_getLogs:1f977537@0.01+0",
        "empty-list@base@eth_getLogs:1f977537@0.01+60",
    ),
    "sudden-liquidation": ("http-503@base@eth_call:many-7c3e@0+60",),
    "order-search": (
        "full-disk@morpho-api@vaults@2+60",
        "null@base@eth_getTransactionByHash@2+0",
        "http-429@morpho-api@*@2+0",
        "no-answer@base@eth_getLogs:8e822729@2+0",
    ),
    "order-removal": (
        "http-503@base@eth_getBlockByNumber:latest@2.58+60",
        "reorg@base@eth_call:many-f014@2+0",
        "old-answer@base@eth_call:many-f014@2+60",
        "http-503@base@eth_sendRawTransaction:bdccc3f4@2+0",
        "dropped@base@eth_sendRawTransaction:bdccc3f4@2+60",
    ),
    "safe-orders": (
        "unknown-error@base@eth_getTransactionReceipt@2+inf@guard/setup/signing/requests.py:check,cli/guard/add.py:add",
        "lag@base@eth_call:many-259f@2+60",
    ),
    "order-signature": (
        "slow@base@*@2.94+6 fee-spike-extreme@base@eth_call:many-c198@14.75+42",
        "lag@base@eth_call:many-5bdb@2+60",
        "old-answer@base@*@-3+60",
        "old-answer@base@eth_call:many-6c72@2+60",
    ),
    "order-copies": ("alternating-nodes@base@eth_getBlockByNumber:latest@2+60",),
    "absent-safe": (
        "http-429@base@eth_call:many-c050@2+60",
        "null@arbitrum@*@-3+60",
    ),
    "unwind-commands": (
        "full-disk@base@eth_call:many-7c3e@2+60",
        "crash-fees@base@eth_sendRawTransaction:00000000@2+0",
        "alternating-nodes@base@eth_call:many-694a@2+0",
        "empty-list@base@eth_call:1698ee82@2+60",
        "old-answer@base@eth_getBlockByNumber:latest@2+60",
        "reorg@base@eth_sendRawTransaction:00000000@2+0",
    ),
    "hyperliquid-commands": (
        "fee-spike-extreme@arbitrum@eth_call:many-0a1c@2+60",
        "reorg@arbitrum@eth_call:many-c198@2+0",
        "lag@arbitrum@eth_call:many-fecc@2+60",
    ),
    "order-commands": (
        # The publication fails, or the node lacks the contract.
        "http-503@base@eth_estimateGas:1d86c1b1@2+5",
        "lag@base@eth_sendRawTransaction:1d86c1b1@2+60",
        "kill-after@base@eth_call:many-9ed5@2+0",
        # The deployment is pending.
        "crash-fees@base@eth_getTransactionReceipt@2+0",
        "fee-spike-extreme@arbitrum@eth_getTransactionReceipt@2+60",
    ),
    "order-renewal": (
        # A repeated command finds one loan, or a reorg has undone its cancellation.
        "alternating-nodes@base@eth_sendRawTransaction:bdccc3f4@2+60",
        "reorg@base@eth_sendRawTransaction:bdccc3f4@2+0",
        # The command must say that it could not replace the orders on one chain.
        "answer-lost@base@*@8.04+50 unknown-error@arbitrum@*@14.92+57",
    ),
    "order-revocation": (
        # The node shows no allowance.
        "alternating-nodes@base@eth_sendRawTransaction:b6549f75@2+60",
        # The killed command's revocation on the other chain is mined, and has a note.
        "kill-before@base@eth_sendRawTransaction:095ea7b3@2+60",
    ),
    "order-page": ("lag@base@eth_getTransactionReceipt@2+60",),
    "printed-revocation": (
        "http-503@base@eth_getCode@2+0",
        "http-429@base@eth_getCode@2+60",
        "http-503@base@eth_getBalance@2+60",
        # An error about the chain id must not be examined as an error of the read.
        "unknown-error@base@*@-3+60",
        # A read of one call must remember that its aggregation fails.
        "empty-list@base@eth_call:many-5870@2+60",
        # A revocation waits for its only chain, although the very first read fails.
        "html@base@eth_call:many-5870@2+60",
    ),
    "mixed-orders": (
        # Failed readings must not repeat every rehearsal, nor failed quotes widen a swap's bounds.
        "quota@base@eth_call:many-97f0@0+60",
        "http-503@base@eth_call:564a09ea@20+60",
        "html@base@eth_call:b62da0b0@20+60",
    ),
    # Orders that never reached the exchange must not use up the cost limit.
    "group-closing": (
        "unknown-error@binance-api@POST/api/v3/order@0+60",
        "old-answer@binance-papi@*@2+60",
    ),
    "spot-closing": ("null@okx@GET/api/v5/trade/order@7+60",),
    "morpho-liquidation": ("no-answer@base@eth_feeHistory@20+60",),
    "pushed-liquidation": (
        "http-429@base@eth_call:many-500f@0+60",
        "http-429@base@eth_call:many-bdf0@0+60",
        "alternating-nodes@base@handshake@0+60",
        "unknown-error@base@eth_call:many-5f38@20+inf@venues/swaps/uniswap_pools.py:read_pools",
    ),
    "profit-group": (
        # A restart must repeat no withdrawal.
        "full-disk@binance-sapi@POST/sapi/v1/capital/withdraw/apply@0+60",
    ),
    "unwind-page": (
        "unknown-error@base@eth_estimateGas:b62da0b0@2+60",
        "no-answer@base@eth_call:b62da0b0@2+60",
        "http-401@base@eth_call:many-4dc7@2+60",
    ),
    # The clock is corrected while a reduction fills.
    "carry-pair": ("clock-behind@binance-fapi@POST/fapi/v1/order/test@0+60",),
    "binance-pair": (
        "key-revoked@*@*@0+0",
        "key-deleted@*@*@0+0",
        "agent-revoked@*@*@0+0",
        # A restart must remember the reduction.
        "http-503@hyperliquid@*@20.5+58 full-disk@binance-fapi@GET/fapi/v3/account@19.9+0",
    ),
    "routing": (
        "null@hub@eth_getTransactionCount:pending@16.57+43 http-401@hub@eth_call:8e0250ee@23.05+7",
        "unknown-error@hub@eth_getBlockByNumber:latest@20+inf"
        "@network/runners/routing/runner.py:_send",
        "unknown-error@venue@eth_getBlockByNumber:latest@20+inf"
        "@network/runners/routing/deliveries.py:_send",
    ),
    "shared-reserve": (
        "unknown-error@base@eth_getTransactionReceipt@20+inf@guard/loans/lending.py:confirm",
    ),
    "bybit-pair": (
        "unknown-error@bybit@POST/v5/order/create@20+inf@guard/adapters/exchange.py:send",
        "unknown-error@bybit@GET/v5/market/instruments-info@0+inf@venues/exchanges/bybit.py:_rows",
    ),
    "standby-lock": (
        "unknown-error@hub@eth_getTransactionReceipt@6+inf"
        "@transactions/sessions/session_sender.py:_receipts,cli/guard/standby.py:run",
        "unknown-error@venue@eth_call:7aebd2a8@6+inf"
        "@trader/connection/reader.py:checked,cli/guard/standby.py:run",
    ),
    "standby-cancel": ("http-429@venue@eth_feeHistory@6+60",),
    "standby-browser-lock": ("alternating-nodes@hub@eth_getBalance@6+60",),
    "rich-trader": (
        "alternating-nodes@hub@*@21.72+0 html@hub@eth_sendRawTransaction:095ea7b3@22.99+0",
    ),
    "duty-settlement": ("full-disk@hub@eth_sendRawTransaction:62ee873b@20+0",),
    "filling": ("alternating-nodes@hub@eth_call:a9059cbb@20+60",),
    "deleverage": ("slow@venue@*@20.96+0 kill-before@venue@eth_call:70a08231@22.19+6",),
    "uniswap-v4-orders": ("alternating-nodes@base@eth_call:many-c320@0+60",),
    "local-rescue": ("fee-spike-extreme@base@eth_call:many-ba18@31.92+56",),
    "hedging": ("kill-before@venue@eth_sendRawTransaction:a54fdd1b@10+0",),
}
"""By story. Spaces separate the faults of one case."""
