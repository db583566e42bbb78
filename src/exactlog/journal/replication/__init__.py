"""Replicates event journal topics into a store."""
