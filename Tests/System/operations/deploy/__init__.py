"""Tests of the release scripts, and of the operations guides on containers."""
