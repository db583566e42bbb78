"""The cluster state: the one JSON value in etcd that names the leader, the in-sync set and the members."""

from typing import Final

import msgspec
from msgspec import Struct

from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

FORMAT_VERSION: Final = max(ClusterFormat).value
"""The newest format. Releases that know only an older one cannot be members of a cluster that has this one."""
DIGEST_PREFIX: Final = "digest:"
"""Marks the stored value of a confidential setting."""
_STORES_ALL_SETTINGS_SINCE: Final = ClusterFormat.RELEASE_0_4


class MemberEntry(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A registered member. Its addresses are empty until it first starts.

    Attributes:
        directory_id: a random id of its data directory. A replaced disk gets a new one.
        bootstrap_servers: the HOST:PORT for Kafka clients, on its first listener.
        listeners: the HOST:PORT of each of its listeners, by name.
        link_address: the HOST:PORT for the other members.
        rack: its `broker.rack`, or empty.
        http_url: the URL for HTTP clients, or empty if it serves none.
        format_max: the newest format that the release it last ran can use.
        settings: its values of the configuration keys that should be the same on all members.
    """

    node_id: int
    directory_id: str
    bootstrap_servers: str = ""
    listeners: dict[str, str] = {}
    link_address: str = ""
    rack: str = ""
    http_url: str = ""
    format_max: int = 1
    settings: dict[str, str] = {}

    def setting(self, key: str) -> str | None:
        """Return the stored value of a setting, or None if it is unknown, as for an older release."""
        omits_only_defaults = self.settings and self.format_max >= _STORES_ALL_SETTINGS_SINCE
        return self.settings.get(key, "the default" if omits_only_defaults else None)

    def address_on(self, listener: str) -> str:
        """Return the HOST:PORT of a listener, or empty text if it has none of that name. No name means the first."""
        return self.listeners.get(listener, "") if listener and self.listeners else self.bootstrap_servers


class Position(Struct, frozen=True, order=True):
    """An entry of the replication log."""

    sequence: int
    epoch: int


class ClusterState(Struct, frozen=True, kw_only=True):
    """The cluster state. It changes only by compare-and-set.

    Attributes:
        history: a random id from `cluster init`. It distinguishes two clusters that were created from the same data.
        epoch: rises with every takeover.
        leader: the directory id of the epoch's leader, or None if it has handed over or there has been none.
        successor: the directory that should lead next. It need not wait for a timeout once `leader` is None.
        in_sync: the sorted ids of the directories that hold every committed entry.
        committed: an entry that was committed recently. A member that lacks it has gone back in time.
    """

    format: int = FORMAT_VERSION
    cluster_id: str
    history: str
    epoch: int
    leader: str | None
    successor: str | None = None
    in_sync: tuple[str, ...]
    members: tuple[MemberEntry, ...]
    committed: Position | None = None

    def with_committed(self, position: Position | None) -> ClusterState:
        """Raise `committed` to an entry that is known to be committed."""
        if position is None or (self.committed is not None and position <= self.committed):
            return self
        return msgspec.structs.replace(self, committed=position)

    def differing_settings(self) -> list[str]:
        """Describe each setting whose value is not the same on all members."""
        found = []
        for key in sorted({key for member in self.members for key in member.settings}):
            values = {member.node_id: value for member in self.members if (value := member.setting(key)) is not None}
            distinct = list(dict.fromkeys(values.values()))
            if len(distinct) > 1:
                digests = (value for value in distinct if value.startswith(DIGEST_PREFIX))
                shown = {digest: f"hidden value {number}" for number, digest in enumerate(digests, 1)}
                parts = (f"{shown.get(value, value)} on node {node}" for node, value in values.items())
                found.append(f"{key} is {', '.join(parts)}")
        return found

    def member(self, directory_id: str | None) -> MemberEntry | None:
        """Return the member that owns a directory, or None if it is not registered."""
        return next((member for member in self.members if member.directory_id == directory_id), None)

    def with_member(self, entry: MemberEntry) -> ClusterState:
        """Add a member, or replace the one with the same node id."""
        members = [member for member in self.members if member.node_id != entry.node_id]
        return msgspec.structs.replace(self, members=tuple(sorted([*members, entry], key=lambda each: each.node_id)))


def state_key(cluster_name: str) -> str:
    """Return the etcd key of a cluster's state."""
    return f"/exactlog/{cluster_name}/shards/0"


def encode_state(cluster: ClusterState) -> bytes:
    return msgspec.json.encode(cluster)


def decode_state(content: bytes) -> ClusterState:
    """Decode a cluster state.

    Raises:
        DecodeError: it is malformed, or has an unknown format version.
    """
    try:
        cluster = msgspec.json.decode(content, type=prepared(ClusterState))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"the cluster state is malformed: {error}") from error
    if not 1 <= cluster.format <= FORMAT_VERSION:
        raise DecodeError(
            f"the cluster state has format {cluster.format}, but this release supports only 1 to {FORMAT_VERSION}"
        )
    return cluster
