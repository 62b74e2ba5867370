"""The native protocol, with a client that shares no code with Roost."""
