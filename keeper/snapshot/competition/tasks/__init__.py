"""Choose the positions that must be closed, and size the tasks that keepers bid for."""
