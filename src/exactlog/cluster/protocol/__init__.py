"""Runs the replication protocol on threads, so that a busy event loop delays no heartbeat.

`core/cluster/member.py` has the rules, which keep committed entries safe without a clock. This package adds the
timeouts, the links and the disks. Read `member.py` for takeovers and the lease, `leader.py` for a commit, and then
`feed.py` and `follower.py` for the two ends of a link.
"""
