"""The HTTP API, metrics, health checks and web console. `server.py` is the entry point; it needs the `http` extra."""
