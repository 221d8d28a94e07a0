"""Configuration that is loaded at startup: keeper.toml, keys, the home and the network descriptor.

The home is the keeper's data directory, and the descriptor is network.json.
Each venue and bridge adapter parses its own section.
"""
