"""The demos. `make demo` sends real flights through a Kafka client and a broker that is killed halfway."""
