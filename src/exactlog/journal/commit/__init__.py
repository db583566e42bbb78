"""Commits transactions over several journals."""
