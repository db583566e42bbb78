"""Storage engines that write, flush and take over one region of the write-ahead log."""
