"""Clusters of x86-64 and emulated arm64 members."""
