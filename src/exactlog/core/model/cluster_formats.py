"""The cluster formats, which play the role of Kafka's metadata version."""

from enum import IntEnum


class ClusterFormat(IntEnum):
    """Names the oldest release that may be a member. A leader stores only state that this release can read."""

    RELEASE_0_1 = 1
    RELEASE_0_2 = 2
    """Allows table format 2, erasures, the `confluent.*` topic settings, and requests forwarded over the link."""
    RELEASE_0_3 = 3
    """Allows share groups, group settings, and groups with members of both protocols."""
    RELEASE_0_4 = 4
    """Allows merged packs, backup format 2, and the dead letters of share groups."""
    RELEASE_2_0 = 5
    """Allows the separate runs of share groups, and version 2 of the progress of redrives."""
