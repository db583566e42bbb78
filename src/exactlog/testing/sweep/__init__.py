"""The fault sweep: runs a worker once for each kind of write request and failure."""
