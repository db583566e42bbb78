"""The transactional outbox: an application stores records in its SQL transactions, and a relay publishes them."""
