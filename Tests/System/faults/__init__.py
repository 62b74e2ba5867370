"""Tests under bad networks, scarce resources, incidents, and long uptimes."""
