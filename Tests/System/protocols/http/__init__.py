"""The HTTP API, its reference page, and its OpenAPI document."""
