"""Erasure, expiry, copies of a topic, and recovery from a changed log."""
