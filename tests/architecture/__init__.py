"""Tests of the project's structure: import layers, core purity, lock files, links and documentation examples."""
