"""Tests of CONTAINERS.md with real kubelets and real Docker Compose."""
