"""A test of a cluster's history and resource use over two hours."""
