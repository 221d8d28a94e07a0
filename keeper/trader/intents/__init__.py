"""Store an intent's steps, and run each kind of step so that it can be resumed."""
