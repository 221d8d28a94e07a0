"""Seeded lives of a borrower under a running keeper. `scripts/bench lives` runs them.

A borrower's life runs on a free plan's limits. Its seed changes loans and funds, stops the keeper
for three minutes to two days, lets sales and bridges fail, and cuts off the endpoint during a
repayment. The owner takes each step from a notification; the dashboard only decides which alert
comes first. Blocks take a second. The keeper must announce a moved loan within a minute, and a new
one within an hour.
"""
