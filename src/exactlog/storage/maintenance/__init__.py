"""Key compaction and vacuum."""
