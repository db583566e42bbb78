"""`Processor`: an exactly-once loop on confluent-kafka."""
