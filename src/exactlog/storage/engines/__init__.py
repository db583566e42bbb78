"""Durability engines, which write and sync one group commit: the commit journal and plain files."""
