"""Benchmarks of exactlog against Apache Kafka and other peers: `make bench`, `make soak`."""
