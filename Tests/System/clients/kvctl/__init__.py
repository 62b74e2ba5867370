"""Tests of kvctl: its terminal, its supervised commands, and its retries."""
