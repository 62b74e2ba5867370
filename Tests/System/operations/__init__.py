"""Tests of what an operator does: installing, starting, deploying, and upgrading."""
