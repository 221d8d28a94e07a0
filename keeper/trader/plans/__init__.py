"""Turn a request into an intent's steps, with their effect and cost. It sends nothing."""
