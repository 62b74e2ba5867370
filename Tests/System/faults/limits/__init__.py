"""Tests with little memory or disk space, and with each table at its limit."""
