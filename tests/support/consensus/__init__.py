"""A committee that runs the consensus core in one process."""
