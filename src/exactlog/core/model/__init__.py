"""Types shared by every layer: ids, error codes, errors and limits."""
