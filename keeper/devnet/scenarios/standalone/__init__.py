"""The scenarios of a keeper without a network, and their lending chains."""
