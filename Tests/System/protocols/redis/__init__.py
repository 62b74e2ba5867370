"""The Redis protocol, with its clients and a real Redis."""
