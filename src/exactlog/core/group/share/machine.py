"""The decisions about the share groups of one coordinator shard.

A method that raises `KafkaError` has changed nothing. A window changes in place, because its locks are not in any
record. The record that the same decision writes then restates the rest of it.
"""

from collections.abc import Callable, Hashable, Mapping
from typing import Final, TypeVar
from uuid import UUID

from exactlog.core.group.draft import Draft
from exactlog.core.group.requests import ErrorOutcome, GroupOverview
from exactlog.core.group.share.effects import WindowChanged
from exactlog.core.group.share.membership import ShareMemberTimer, remove_share_member
from exactlog.core.group.share.share_group_format import (
    ShareKey,
    ShareKind,
    StoredSetting,
    StoredSettings,
    StoredWindow,
)
from exactlog.core.group.share.state import ShareDraft, ShareGroup, ShareState
from exactlog.core.group.share.window import RecordLock, SharePartition, ShareWindow
from exactlog.core.model.decisions import CancelTimer, Decision, PendingResponse, SetTimer, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.limits import SHARE_GROUPS_MAX, SHARE_PARTITIONS_MAX

Result = TypeVar("Result")

SHARE: Final = "share"


class ShareMachine(ShareState):
    """The part of a `GroupShard` that is created when the shard first needs it.

    Args:
        is_taken: whether a group of another type has an id.
    """

    def __init__(self, is_taken: Callable[[str], bool]) -> None:
        super().__init__()
        self._is_taken = is_taken

    # --- groups and settings ---

    def find(self, group_id: str, *, may_create: bool = False) -> ShareGroup:
        """Return a group. A new one exists only after a record has been written for it."""
        if group_id in self.groups:
            return self.groups[group_id]
        if self._is_taken(group_id):
            raise KafkaError(
                ErrorCode.GROUP_ID_NOT_FOUND, "A consumer group has this id. Delete it, or choose another."
            )
        if not may_create:
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, "No share group has this id.")
        if len(self.groups) >= SHARE_GROUPS_MAX:
            message = f"The coordinator already has {SHARE_GROUPS_MAX} share groups. Delete the unused ones."
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, message)
        return ShareGroup(group_id)

    def find_empty(self, group_id: str, *, may_create: bool = False) -> ShareGroup:
        """Like `find`, for a change that members must not see."""
        group = self.find(group_id, may_create=may_create)
        if group.members:
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "The group has members. Stop them first.")
        return group

    def overviews(self) -> list[GroupOverview]:
        return [GroupOverview(group.group_id, group.state, SHARE, SHARE) for group in self.groups.values()]

    def configure(self, group_id: str, overrides: Mapping[str, str], draft: ShareDraft) -> None:
        """Replace a group's settings with validated ones."""
        if overrides and group_id not in self.overrides and len(self.overrides) >= SHARE_GROUPS_MAX:
            message = f"{SHARE_GROUPS_MAX} groups already have settings. Delete the unused settings."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, message)
        settings = tuple(StoredSetting(name=name, value=value.strip()) for name, value in overrides.items())
        stored = StoredSettings(settings=settings) if settings else None
        draft.write(ShareKey(kind=ShareKind.SETTINGS, group_id=group_id), stored)

    def delete_group(self, group_id: str, waiter: Waiter) -> Decision:
        """Handle DeleteGroups for a group that exists. As in Kafka, its settings stay."""
        draft = ShareDraft()
        group = self.groups[group_id]
        if group.members:
            return draft.decision(PendingResponse(waiter, ErrorOutcome(ErrorCode.NON_EMPTY_GROUP)))
        for share_partition in group.share_partitions(group.windows):
            draft.write_window(share_partition, None)
        draft.write(ShareKey(kind=ShareKind.GROUP, group_id=group_id), None)
        return draft.decision(PendingResponse(waiter, ErrorOutcome()))

    def delete_topic(self, topic_id: UUID) -> Decision:
        """Delete the windows of all groups in a deleted topic."""
        draft = ShareDraft()
        for group in self.groups.values():
            for share_partition in group.share_partitions([topic_id]):
                draft.write_window(share_partition, None)
        return draft.decision()

    # --- windows ---

    def first_partition_count(self, share_partition: SharePartition, current_count: int) -> int:
        """Return the size that the topic had when the group began to read it."""
        group = self.groups.get(share_partition.group_id)
        if group is None or share_partition.topic_id not in group.windows:
            return current_count
        return next(iter(group.windows[share_partition.topic_id].values())).first_partition_count

    def start_windows(self, starts: Mapping[SharePartition, StoredWindow], draft: ShareDraft) -> None:
        """Create or replace windows."""
        added_count = sum(self.window(each) is None for each in starts)
        if self.window_count + added_count > SHARE_PARTITIONS_MAX:
            message = f"Share groups may read {SHARE_PARTITIONS_MAX} partitions in total. Delete the unused groups."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, message)
        for share_partition, stored in starts.items():
            if self.window(share_partition) is not None:
                draft.write_window(share_partition, None)  # which drops its locks, even if the start is the same
            draft.write_window(share_partition, stored)

    def change_window(
        self,
        share_partition: SharePartition,
        change: Callable[[ShareWindow], Result],
        draft: ShareDraft,
        *,
        lock_duration_ms: int = 0,
    ) -> Result:
        """Apply a change, and derive its record, timers and effect. A decision may change each window only once."""
        window = self.window(share_partition)
        if window is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The group has not read this partition.")
        stored_before = window.stored()
        locks_before = window.locks()
        result = change(window)
        locks = window.locks()
        draft.timers += [CancelTimer(lock) for lock in locks_before - locks]
        draft.timers += [SetTimer(lock, lock_duration_ms) for lock in locks - locks_before]
        stored = window.stored()
        if stored != stored_before:
            draft.write_window(share_partition, stored)
            draft.effects.append(WindowChanged(share_partition, tuple(window.exhausted)))
            window.exhausted.clear()
        return result

    def release_member(self, group_id: str, member_id: str) -> Decision:
        """Release all records of a member whose share session has ended."""
        draft = ShareDraft()
        group = self.groups.get(group_id) or ShareGroup(group_id)
        for share_partition in group.share_partitions(group.windows):
            self._release(share_partition, lambda lock: lock.member_id == member_id, draft)
        return draft.decision()

    def _release(
        self, share_partition: SharePartition, select: Callable[[RecordLock], bool], draft: ShareDraft
    ) -> None:
        window = self.window(share_partition)
        if window is not None and (locks := set(filter(select, window.locks()))):
            self.change_window(share_partition, lambda window: window.release(locks), draft)

    # --- timers ---

    def start_timers(self, draft: Draft) -> None:
        """Start the members' session timers after a load or a reset."""
        for group in self.groups.values():
            for member_id, member in group.members.items():
                draft.set_timer(ShareMemberTimer(group.group_id, member_id), member.session_timeout_ms)

    def time_out(self, key: Hashable) -> Decision:
        """Handle an expired timer. Its lock or member may no longer exist."""
        draft = ShareDraft()
        if isinstance(key, RecordLock):
            self._release(key.share_partition, lambda lock: lock is key, draft)
        elif isinstance(key, ShareMemberTimer):
            group = self.groups.get(key.group_id)
            if group is not None and key.member_id in group.members:
                remove_share_member(group, key.member_id, draft)
        return draft.decision()
