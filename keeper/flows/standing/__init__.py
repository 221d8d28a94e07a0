"""Prove that one of many accounts is yours and is solvent, without revealing which one.

    sheet      every sealed margin of a view, and the owners' public keys ─▶ whom to hide among
    statement  what is claimed, to whom; any wallet signs it
    ring       "I know the signature of one of these owners", without saying of which
    file       all of it for a reader, who needs nothing else but the group key

The tool never holds a private key. Keepers seal the margins; nothing here is a rule of theirs.
"""
