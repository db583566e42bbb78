"""Everything on disk: partitions, group commit, durability engines, recovery and the catalog."""
