"""The decisions about the share groups of one coordinator shard.

A method that raises `KafkaError` has changed nothing. A window changes in place, because its locks are not in any
record. The record that the same decision writes then restates the rest of it.
"""

from collections.abc import Callable, Hashable, Mapping
from typing import Final
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY, overridden_config
from exactlog.core.group.draft import Draft
from exactlog.core.group.requests import ErrorOutcome, GroupOverview
from exactlog.core.group.share.dead_letter_format import own_dead_letter_topic
from exactlog.core.group.share.effects import WindowChanged
from exactlog.core.group.share.failures import FailurePolicy
from exactlog.core.group.share.membership import ShareMemberTimer, remove_share_member
from exactlog.core.group.share.runs import RecordLock, RetryDelay, SharePartition
from exactlog.core.group.share.share_group_format import (
    ShareKey,
    ShareKind,
    StoredOwner,
    StoredSetting,
    StoredSettings,
    StoredWindow,
)
from exactlog.core.group.share.state import ShareDraft, ShareGroup, ShareState
from exactlog.core.group.share.window import ShareWindow
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.decisions import CancelTimer, Decision, PendingResponse, SetTimer, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.limits import SHARE_GROUPS_MAX, SHARE_PARTITIONS_MAX

SHARE: Final = "share"


class _RetryTimer(Struct, frozen=True):
    share_partition: SharePartition
    delay: RetryDelay


class ShareMachine(ShareState):
    """The part of a `GroupShard` that is created when the shard first needs it.

    Args:
        is_taken: whether a group of another type has an id.
        allows_format: whether every broker that could load this log knows a cluster format.
    """

    def __init__(self, is_taken: Callable[[str], bool], allows_format: Callable[[ClusterFormat], bool]) -> None:
        super().__init__()
        self._is_taken = is_taken
        self._allows_format = allows_format

    @property
    def may_separate_runs(self) -> bool:
        return self._allows_format(ClusterFormat.RELEASE_2_0)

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

    def overview(self, group_id: str) -> GroupOverview:
        return GroupOverview(group_id, self.groups[group_id].state, SHARE, SHARE)

    def configure(
        self, group_id: str, overrides: Mapping[str, str], draft: ShareDraft, *, owner: StoredOwner | None = None
    ) -> None:
        """Replace a group's settings with validated ones."""
        if overrides and group_id not in self.overrides and len(self.overrides) >= SHARE_GROUPS_MAX:
            message = f"{SHARE_GROUPS_MAX} groups already have settings. Delete the unused settings."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, message)
        settings = tuple(StoredSetting(name=name, value=value.strip()) for name, value in overrides.items())
        stored = StoredSettings(settings=settings, owner=owner) if settings else None
        draft.write(ShareKey(kind=ShareKind.SETTINGS, group_id=group_id), stored)

    def default_letter_topic(self, group_id: str) -> str:
        """Return the dead-letter topic of a group that names none. It is empty if the cluster cannot store letters."""
        return own_dead_letter_topic(group_id) if self._allows_format(ClusterFormat.RELEASE_0_4) else ""

    def _policy(self, group_id: str) -> FailurePolicy:
        overrides = self.overrides.get(group_id, {})
        config = overridden_config(overrides)
        return FailurePolicy(
            has_dead_letters=bool(overrides.get(DEAD_LETTER_TOPIC_KEY, self.default_letter_topic(group_id))),
            backoff_ms=config.share_retry_backoff_ms,
            backoff_ms_max=config.share_retry_backoff_max_ms,
        )

    def delete_group(self, group_id: str, waiter: Waiter) -> Decision:
        """Handle DeleteGroups for a group that exists. As in Kafka, its settings stay."""
        draft = ShareDraft()
        group = self.groups[group_id]
        if group.members:
            return draft.decision(PendingResponse(waiter, ErrorOutcome(ErrorCode.NON_EMPTY_GROUP)))
        for share_partition in group.share_partitions(group.windows):
            self.delete_window(share_partition, draft)
        draft.write(ShareKey(kind=ShareKind.GROUP, group_id=group_id), None)
        return draft.decision(PendingResponse(waiter, ErrorOutcome()))

    def delete_topic(self, topic_id: UUID) -> Decision:
        """Delete the windows of all groups in a deleted topic."""
        draft = ShareDraft()
        for group in self.groups.values():
            for share_partition in group.share_partitions([topic_id]):
                self.delete_window(share_partition, draft)
        return draft.decision()

    # --- windows ---

    def first_partition_count(self, share_partition: SharePartition, current_count: int) -> int:
        """Return the size that the topic had when the group began to read it."""
        group = self.groups.get(share_partition.group_id)
        if group is None or share_partition.topic_id not in group.windows:
            return current_count
        return next(iter(group.windows[share_partition.topic_id].values())).first_partition_count

    def start_windows(self, starts: Mapping[SharePartition, StoredWindow], draft: ShareDraft) -> None:
        """Create or replace windows. The totals of failed records stay."""
        added_count = sum(self.window(each) is None for each in starts)
        if self.window_count + added_count > SHARE_PARTITIONS_MAX:
            message = f"Share groups may read {SHARE_PARTITIONS_MAX} partitions in total. Delete the unused groups."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, message)
        for share_partition, start in starts.items():
            stored = start
            if (old := self.window(share_partition)) is not None:
                self.delete_window(share_partition, draft)  # which drops its locks, even if the start is the same
                stored = replace(old.stored(), start_offset=start.start_offset, runs=(), intent=None)
            draft.write_window(share_partition, stored, {})

    def delete_window(self, share_partition: SharePartition, draft: ShareDraft) -> None:
        draft.write_window(share_partition, None, dict.fromkeys(self.separate_runs.get(share_partition, ())))

    def change_window[Result](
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
        locks_before = window.locks()
        window.policy = self._policy(share_partition.group_id)
        result = change(window)
        locks = window.locks()
        draft.timers += [CancelTimer(lock) for lock in locks_before - locks]
        draft.timers += [SetTimer(lock, lock_duration_ms) for lock in locks - locks_before]
        draft.timers += _take_retry_timers(share_partition, window)
        if window.is_changed:
            runs = self.separate_runs.get(share_partition, {})
            draft.write_window(share_partition, *window.take_records(runs, may_separate=self.may_separate_runs))
            failed = tuple(window.new_failures)
            window.new_failures.clear()
            draft.effects.append(WindowChanged(share_partition, failed, window.policy.has_dead_letters))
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
        """Complete the windows after a load or a reset, and start the session timers and the records' delays."""
        for group in self.groups.values():
            for member_id, member in group.members.items():
                draft.set_timer(ShareMemberTimer(group.group_id, member_id), member.session_timeout_ms)
            policy = self._policy(group.group_id)
            for share_partition in group.share_partitions(group.windows):
                window = group.windows[share_partition.topic_id][share_partition.partition]
                window.policy = policy
                window.load_separate_runs(self.separate_runs.get(share_partition, {}))
                window.restart_delays()
                for timer in _take_retry_timers(share_partition, window):
                    draft.set_timer(timer.key, timer.delay_ms)

    def time_out(self, key: Hashable) -> Decision:
        """Handle an expired timer. Its lock, delay or member may no longer exist."""
        draft = ShareDraft()
        if isinstance(key, RecordLock) and (window := self.window(key.share_partition)) is not None:
            self.groups[key.share_partition.group_id].poll_limit.on_expired(window.count_locked(key))
            self._release(key.share_partition, lambda lock: lock is key, draft)
            if draft.effects:  # the lock still held records
                draft.effects.append(WindowChanged(key.share_partition, has_expired_lock=True))
        elif isinstance(key, _RetryTimer) and (window := self.window(key.share_partition)) is not None:
            window.end_delay(key.delay)
            draft.effects.append(WindowChanged(key.share_partition))
        elif isinstance(key, ShareMemberTimer):
            group = self.groups.get(key.group_id)
            if group is not None and key.member_id in group.members:
                remove_share_member(group, key.member_id, draft)
        return draft.decision()


def _take_retry_timers(share_partition: SharePartition, window: ShareWindow) -> list[SetTimer]:
    timers = [SetTimer(_RetryTimer(share_partition, delay), delay_ms) for delay_ms, delay in window.new_delays.items()]
    window.new_delays.clear()
    return timers
