"""TLS, with third-party clients."""
