"""The randomised campaign and the economic properties. See docs/development/campaign.md."""
