"""Stories in which everybody's money leaves a network of whole keepers."""
