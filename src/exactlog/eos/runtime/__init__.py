"""What a processor and an outbox relay share: settings, the producer, signals and the status."""
