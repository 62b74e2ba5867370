"""The shell functions on which .ci/run relies."""
