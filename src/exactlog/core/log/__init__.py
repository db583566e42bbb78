"""The pure logic of a partition log: producer state, index formats, compaction and fetch sessions."""
