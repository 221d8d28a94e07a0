"""The checker of defaults, which counts what a crash costs each documented set-up."""
