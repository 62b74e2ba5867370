"""cluster.sh, which runs a cluster on a developer's machine."""
