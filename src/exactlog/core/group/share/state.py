"""The share groups and group settings of one coordinator shard, and the replay of their records."""

from collections.abc import Iterable, Mapping
from uuid import UUID

from msgspec import Struct, field

from exactlog.core.codec.message_schema import Message
from exactlog.core.group.share.effects import WindowChanged
from exactlog.core.group.share.poll_limit import PollLimit
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.share_group_format import (
    RunKey,
    SeparateRun,
    ShareKey,
    ShareKind,
    StoredGroup,
    StoredMember,
    StoredOwner,
    StoredSettings,
    StoredWindow,
    decode_share_key,
    decode_share_value,
    encode_share_record,
)
from exactlog.core.group.share.window import ShareWindow
from exactlog.core.model.decisions import CancelTimer, Decision, PendingResponse, SetTimer, UnknownRecord
from exactlog.core.model.errors import DecodeError


class ShareGroup(Struct):
    """One group. `windows` is keyed by topic id, and then by partition index."""

    group_id: str
    epoch: int = 1
    members: dict[str, StoredMember] = {}
    windows: dict[UUID, dict[int, ShareWindow]] = {}
    poll_limit: PollLimit = field(default_factory=PollLimit)

    @property
    def state(self) -> str:
        return "Stable" if self.members else "Empty"

    def share_partitions(self, topic_ids: Iterable[UUID]) -> list[SharePartition]:
        """Return the partitions of these topics in which the group has a window."""
        return [
            SharePartition(self.group_id, topic_id, index)
            for topic_id in topic_ids
            for index in self.windows.get(topic_id, ())
        ]


class ShareDraft:
    """Collects the parts of one decision."""

    def __init__(self) -> None:
        self.records: list[UnknownRecord] = []
        self.timers: list[SetTimer | CancelTimer] = []
        self.effects: list[WindowChanged] = []

    def write(self, key: ShareKey | RunKey, value: Message | None) -> None:
        """Add a record. The value None deletes the key."""
        self.records.append(encode_share_record(key, value))

    def write_window(
        self, share_partition: SharePartition, value: StoredWindow | None, runs: Mapping[int, SeparateRun | None]
    ) -> None:
        """Add a window's record, and those of its separate runs by first offset."""
        group_id, topic_id, partition = share_partition
        self.write(ShareKey(kind=ShareKind.WINDOW, group_id=group_id, topic_id=topic_id, partition=partition), value)
        for first, run in runs.items():
            self.write(RunKey(group_id=group_id, topic_id=topic_id, partition=partition, first_offset=first), run)

    def decision(self, *responses: PendingResponse) -> Decision:
        return Decision(tuple(self.records), responses, tuple(self.timers), effects=tuple(self.effects))


class ShareState:
    """The latest state, including uncommitted records. After a failed commit, the shard builds a new one.

    Attributes:
        overrides: the settings of each group that has any. They do not depend on the group's existence.
        owners: for each group that names a dead-letter topic or copies its jobs, the client whose permissions apply.
        separate_runs: the stored runs of the windows that have many, by first offset.
        window_count: the number of windows in all groups.
    """

    def __init__(self) -> None:
        self.groups: dict[str, ShareGroup] = {}
        self.overrides: dict[str, dict[str, str]] = {}
        self.owners: dict[str, StoredOwner | None] = {}
        self.separate_runs: dict[SharePartition, dict[int, SeparateRun]] = {}
        self.window_count = 0

    def window(self, share_partition: SharePartition) -> ShareWindow | None:
        group = self.groups.get(share_partition.group_id)
        if group is None:
            return None
        return group.windows.get(share_partition.topic_id, {}).get(share_partition.partition)

    def replay(self, record: UnknownRecord) -> None:
        """Apply a record. After a rewrite of the log, a group's other records may precede the group's own.

        Raises:
            DecodeError: the record is malformed.
        """
        key = decode_share_key(record.key)
        if isinstance(key, RunKey):
            self._replay_run(key, record.value)
        elif record.value is None:
            self._delete(key)
        else:
            self._put(key, record.value)

    def _replay_run(self, key: RunKey, value: bytes | None) -> None:
        share_partition = SharePartition(key.group_id, key.topic_id, key.partition)
        runs = self.separate_runs.setdefault(share_partition, {})
        if value is not None:
            runs[key.first_offset] = decode_share_value(SeparateRun, value)
            return
        runs.pop(key.first_offset, None)
        if not runs:
            del self.separate_runs[share_partition]

    def _put(self, key: ShareKey, value: bytes) -> None:
        match key.kind:
            case ShareKind.SETTINGS:
                settings = decode_share_value(StoredSettings, value)
                self.overrides[key.group_id] = {each.name: each.value for each in settings.settings}
                self.owners[key.group_id] = settings.owner
            case ShareKind.GROUP:
                self._group(key).epoch = decode_share_value(StoredGroup, value).epoch
            case ShareKind.MEMBER:
                self._group(key).members[key.member_id] = decode_share_value(StoredMember, value)
            case ShareKind.WINDOW:
                stored = decode_share_value(StoredWindow, value)
                windows = self._group(key).windows.setdefault(key.topic_id, {})
                window = windows.get(key.partition)
                self.window_count += window is None
                if window is None or window.written != stored:  # the window that wrote this record keeps its locks
                    windows[key.partition] = ShareWindow(stored)
            case _:
                raise DecodeError(f"a share group record has the unknown kind {key.kind}")

    def _group(self, key: ShareKey) -> ShareGroup:
        return self.groups.setdefault(key.group_id, ShareGroup(key.group_id))

    def _delete(self, key: ShareKey) -> None:
        group = self.groups.get(key.group_id)
        match key.kind:
            case ShareKind.SETTINGS:
                self.overrides.pop(key.group_id, None)
                self.owners.pop(key.group_id, None)
            case ShareKind.GROUP:
                self.groups.pop(key.group_id, None)
            case ShareKind.MEMBER if group is not None:
                group.members.pop(key.member_id, None)
            case ShareKind.WINDOW if group is not None and key.partition in group.windows.get(key.topic_id, ()):
                self.window_count -= 1
                del group.windows[key.topic_id][key.partition]
                if not group.windows[key.topic_id]:
                    del group.windows[key.topic_id]
            case _:
                pass  # the log was trimmed after the record that this one deletes
