"""Tests on slow and lossy networks, and on unusual hosts."""
