"""Read a margin account's statement, which all commands use. This package sends nothing."""
