"""The checker of defaults: each documented set-up meets a real crash, and the dollars are counted."""
