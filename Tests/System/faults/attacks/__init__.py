"""Tests that attacks and heavy clients don't disrupt a cluster or its other clients."""
