"""The frozen interfaces and release fixtures in Tests/Compatibility."""
