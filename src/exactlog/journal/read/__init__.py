"""Reads an entity by merging the store with the unreplicated tail of the log."""
