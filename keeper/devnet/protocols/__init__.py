"""Fetch third-party contracts, and deploy them on local chains."""
