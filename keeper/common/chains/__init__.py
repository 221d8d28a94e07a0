"""What is known about each built-in chain before it is read."""
