"""Computes an entity's state from its snapshots and events."""
