"""A rolling upgrade to a build with a new feature level."""
