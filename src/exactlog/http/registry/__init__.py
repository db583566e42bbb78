"""The REST API of the schema registry. `serving.py` is the entry point, and `routes.py` lists the operations."""
