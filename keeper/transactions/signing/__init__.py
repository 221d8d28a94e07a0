"""The account of each sender role, and its local or remote signer."""
