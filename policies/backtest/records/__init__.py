"""Test a policy on the views and auctions that a keeper has recorded."""
