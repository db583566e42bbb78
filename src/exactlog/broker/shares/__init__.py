"""The background work of share groups: dead letters, and the detection of expired records."""
