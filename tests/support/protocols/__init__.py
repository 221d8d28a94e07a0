"""Third-party contracts on local chains, and stand-ins for them."""
