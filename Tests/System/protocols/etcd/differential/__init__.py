"""Sends the same random calls to etcd and to Roost, and compares the results."""
