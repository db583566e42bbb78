"""Erasure, expiry, and recovery from a changed log."""
