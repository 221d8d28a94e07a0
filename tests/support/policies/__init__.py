"""Policies, and the views, homes and networks in which tests run them."""
