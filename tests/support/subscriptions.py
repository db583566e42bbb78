"""Encodes the subscriptions of classic members, with the partitions that they own."""

import struct


def subscription(topic, owned=()):
    """Encode a subscription to one topic, in version 1."""
    topics = struct.pack(">ih", 1, len(topic)) + topic.encode()
    partitions = topics + struct.pack(f">{len(owned) + 1}i", len(owned), *sorted(owned)) if owned else bytes(4)
    return struct.pack(">h", 1) + topics + struct.pack(">i", -1) + partitions
