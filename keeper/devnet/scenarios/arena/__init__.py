"""The scenario `arena`, in which keepers with different policies compete."""
