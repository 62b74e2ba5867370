"""Tests of each wire protocol, with third-party clients and against the real servers."""
