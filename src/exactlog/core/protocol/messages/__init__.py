"""The request and response schemas, with one module per Kafka API. Names follow Kafka's message definitions."""
