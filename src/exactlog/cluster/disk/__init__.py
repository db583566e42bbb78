"""A member's data directory: its identity, its replication log, and the code that applies entries.

A member compares its files with its manifest at these times:

- At startup, the names and sizes of all files.
- Before each write to a file, its size.
- At each read by the broker, and in the background, the checksum of each block of 64 KiB. The background check pauses
  for 30 s between two passes.

The manifest is compared with the leader's before a new leader serves, before a follower acknowledges a write, and
before it joins the in-sync set.

A takeover reveals a member that has gone back in time, and so does the last committed entry in etcd. The leader stores
that entry's position at each change of the set, before it acknowledges the first write after a member has left, and
every `cluster.position.ms`.
"""
