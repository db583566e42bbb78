"""Keeps an upsert of Debezium events in step with its database, or says where it is not. Start at `mirrors`."""
