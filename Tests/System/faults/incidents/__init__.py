"""Tests that real clients recover from failures and from operators' procedures."""
