"""The request handlers, with one module per Kafka API."""
