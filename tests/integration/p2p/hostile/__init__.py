"""A separate package, so that its test bed stops after these tests and not after the whole run."""
