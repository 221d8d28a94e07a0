"""Find an owner's loans and funds on all chains of a home.

A part that cannot be read is named in the result's `failures`, and hides no other part.
"""
