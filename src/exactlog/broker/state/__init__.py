"""In-memory state that spans requests: fetch sessions, the fetch budget and first sequences."""
