"""Files, databases and the encodings of what they store."""
