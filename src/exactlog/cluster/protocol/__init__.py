"""Runs the replication protocol on threads, so that a busy event loop delays no heartbeat."""
