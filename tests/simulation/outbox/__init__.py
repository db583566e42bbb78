"""Relays of an outbox under kills, freezes, lost responses, restores and rejected rows."""
