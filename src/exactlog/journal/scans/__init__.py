"""Reads that scan a topic's log: subscriptions, and queries over all of its journals."""
