"""Verification and repair of a data directory (`exactlog log verify` and `repair`)."""
