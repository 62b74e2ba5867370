"""Tests of the last commit on a minimal installation of another Debian release."""
