"""Write, read and replay the records of a policy's inputs and decisions."""
