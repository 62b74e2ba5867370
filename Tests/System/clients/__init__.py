"""Tests of the Python client, kvctl, and the dashboard."""
