"""The pure logic of the WAL library: formats, region metadata, recovery and clean-up rules."""
