"""Discover policies and run each one in a restricted child process."""
