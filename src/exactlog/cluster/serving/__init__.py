"""Serves Kafka clients: a leader runs a broker, and a follower redirects or forwards requests."""
