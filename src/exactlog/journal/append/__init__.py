"""Appends to one journal outside a transaction."""
