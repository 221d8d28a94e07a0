"""Read exchanges' order books, from which a member prices traders' orders."""
