"""An asyncio implementation of the client that speaks the Kafka protocol to any compatible broker."""
