"""Wire encoding and decoding: the message schema compiler, varints and compression."""
