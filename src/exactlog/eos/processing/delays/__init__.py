"""Delayed topics and retry topics: when their records are due, and what they wait for."""
