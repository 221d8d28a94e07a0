"""The clearing rules: credits, releases, transfers, vetoes and circuit breakers.

They derive decisions, which the contracts execute. A release pays a withdrawal, a transfer settles
a profit or loss, and a veto stops a payment that was signed with a stolen key.

Terms:
    credit: the margin that an account may use at one venue, backed by collateral on any chain.
    lender: a provider of a venue's liquidity pool.
    utilization: the reserved share of a pool's capacity, which sets its borrowing rate.
    volatile token: any collateral but the settlement assets, which count as dollars.
"""
