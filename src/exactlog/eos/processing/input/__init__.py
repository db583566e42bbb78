"""The records that a worker has polled and not yet committed."""
