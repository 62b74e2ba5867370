"""Sends the same random commands to Redis and to Roost, and compares the replies."""
