"""Projections: named subscriptions over all partitions of a topic, whose positions commit with their effects."""
