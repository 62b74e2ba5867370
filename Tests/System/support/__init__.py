"""Clusters, clients, and networks that the system tests and the benchmarks share."""
