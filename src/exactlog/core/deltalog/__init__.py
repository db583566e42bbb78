"""The pure logic of the delta log, which records each version of a partition's table.

- `log_path`: file and directory names
- `timestamps`: RFC 3339 formatting and parsing
- `canonical_json`: the canonical JSON encoding and its checksum
- `commit_format`: the commit file of one version, `N.json`
- `checkpoint_format`: the full table state at one version, `N.checkpoint.json`
- `compacted_format`: a pack of old commits, `M.N.compacted.json`
- `commit_journal_format`: the files of the commit journal
- `table_state`, `table_segments`, `leader_epochs`: the state that replaying commits produces
- `append_conditions`: conditional and idempotent appends
- `checkpoint_policy`, `checkpoint_comparison`: when to write a checkpoint, and how to verify one
- `version_ranges`: sets of versions
- `merge_planning`: plans for merging full packs
- `version_cleanup`: plans for packing and vacuum
- `as_of`: time travel
"""
