"""Configuration that is loaded at startup: keeper.toml, keys, the home and the network descriptor.

Each venue and bridge adapter parses its own section.
"""
