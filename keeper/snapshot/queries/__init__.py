"""Answer questions about a snapshot, for the HTTP API and the trader's client."""
