"""Generate the reference pages and the monitoring files from the code."""
