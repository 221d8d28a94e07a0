"""Tools for policy authors: scaffolding, sample views and conformance checks."""
