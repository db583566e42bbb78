"""Runs the group and transaction coordinators, whose state is stored in the partitions of internal topics."""
