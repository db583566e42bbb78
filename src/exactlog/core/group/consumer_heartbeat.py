"""The rules for ConsumerGroupHeartbeat and for the timeouts of its members (KIP-848).

A heartbeat does up to four things, and each writes records only if something changed:

1. It updates the member's metadata and the matches of its regex.
2. It raises the group epoch if the members, their subscriptions or the subscribed topics changed.
3. It computes a target assignment if the group epoch is ahead of the assignment epoch.
4. It reconciles this member with its target.

The group is not modified here. Each step therefore works on the group plus the results of the earlier steps.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from hashlib import blake2b
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from exactlog.core.group.assignors import ASSIGNORS, Partitions, Subscribers, TopicShape, pools_of
from exactlog.core.group.consumer_group import (
    ConsumerGroup,
    Subscription,
    member_size_bytes,
    names_size_bytes,
    preferred_assignor,
    vote_of,
)
from exactlog.core.group.consumer_group_format import (
    GroupEpoch,
    MemberMetadata,
    RegexTopics,
    TargetEpoch,
)
from exactlog.core.group.draft import Draft
from exactlog.core.group.limits import GroupLimits
from exactlog.core.group.migration import may_downgrade, record_classic_group
from exactlog.core.group.reconciliation import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    Assignment,
    reconcile,
    stored_target,
)
from exactlog.core.group.requests import UNCHANGED_TIMEOUT, ConsumerHeartbeat, ConsumerHeartbeatOutcome, LeaveRequest
from exactlog.core.group.timer_keys import ConsumerSessionTimer, RevocationTimer
from exactlog.core.group.topic_view import TopicView
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import GROUP_METADATA_BYTES_MAX

SUBSCRIBED_TOPICS_MAX: Final = 50_000
"""The topic names of one member. It bounds the work of a heartbeat."""

IMMEDIATE_ASSIGNMENT_MEMBERS_MAX: Final = 100
"""A larger group waits for the assignment interval, so that N joins do not cost N assignments."""

_NEW_MEMBER: Final = MemberMetadata()


def check_heartbeat(request: ConsumerHeartbeat, limits: GroupLimits) -> ConsumerHeartbeatOutcome | None:
    """Return the error of a heartbeat that is invalid in any group."""
    is_joining = request.member_epoch == JOIN_EPOCH
    faults = (
        (not request.group_id.strip(), "The group id is empty."),
        (not request.member_id.strip(), "The member id is empty."),
        (request.instance_id is not None and not request.instance_id.strip(), "The instance id is empty."),
        (request.rack_id is not None and not request.rack_id.strip(), "The rack id is empty."),
        (request.member_epoch < STATIC_LEAVE_EPOCH, "The member epoch is below -2."),
        (
            request.member_epoch == STATIC_LEAVE_EPOCH and request.instance_id is None,
            "Member epoch -2 needs an instance id.",
        ),
        (is_joining and request.rebalance_timeout_ms == UNCHANGED_TIMEOUT, "A join needs a rebalance timeout."),
        (is_joining and request.owned != {}, "A join needs an empty list of owned partitions."),
        (is_joining and request.topic_names is None and request.regex is None, "A join needs topic names or a regex."),
        (
            len(request.topic_names or ()) > SUBSCRIBED_TOPICS_MAX,
            f"A member may subscribe to at most {SUBSCRIBED_TOPICS_MAX} topic names.",
        ),
    )
    for is_faulty, message in faults:
        if is_faulty:
            return ConsumerHeartbeatOutcome(ErrorCode.INVALID_REQUEST, message)
    if request.assignor is not None and request.assignor not in limits.assignors:
        message = f"The assignor {request.assignor[:100]!r} is not supported. Use {' or '.join(limits.assignors)}."
        return ConsumerHeartbeatOutcome(ErrorCode.UNSUPPORTED_ASSIGNOR, message)
    return None


def consumer_heartbeat(
    group: ConsumerGroup, request: ConsumerHeartbeat, topics: TopicView, draft: Draft
) -> ConsumerHeartbeatOutcome:
    """Handle a valid heartbeat. After an error, the draft is unchanged."""
    rejection = _check_member(group, request)
    if rejection is not None:
        return rejection
    if request.member_epoch in {LEAVE_EPOCH, STATIC_LEAVE_EPOCH}:
        _leave(group, request, topics, draft)
        return ConsumerHeartbeatOutcome(member_id=request.member_id, member_epoch=request.member_epoch)
    return _Heartbeat(group, request, topics, draft).handle()


def remove_consumers(group: ConsumerGroup, member_ids: Collection[str], topics: TopicView, draft: Draft) -> None:
    """Remove members, which frees their partitions. The next heartbeat of another member reassigns them.

    If only classic members remain, the group returns to their protocol.
    """
    if may_downgrade(group, member_ids, draft.limits):
        for member_id in group.members:
            _delete_member(group, member_id, draft)
        record_classic_group(group, member_ids, topics, draft)
        return
    for member_id in member_ids:
        _delete_member(group, member_id, draft)
    raise_group_epoch(group, draft)
    if len(group.members) == len(member_ids):  # an empty group needs no assignor
        draft.record(group.record(replace(group.target_epoch, assignment_epoch=group.epoch.epoch + 1)))


def evict_consumers(
    group: ConsumerGroup, request: LeaveRequest, topics: TopicView, draft: Draft
) -> tuple[ErrorCode, ...]:
    """Remove the members that a LeaveGroup names, by member id or instance id, with one result each."""
    leaving: dict[str, None] = {}
    errors = []
    for member_id, instance_id in request.members:
        found = member_id if instance_id is None else group.static_members.get(instance_id, "")
        if found not in group.members:
            errors.append(ErrorCode.UNKNOWN_MEMBER_ID)
        elif member_id not in {"", found}:
            errors.append(ErrorCode.FENCED_INSTANCE_ID)
        else:
            errors.append(ErrorCode.NONE)
            leaving[found] = None
    if leaving:
        remove_consumers(group, leaving, topics, draft)
    return tuple(errors)


def raise_group_epoch(group: ConsumerGroup, draft: Draft) -> None:
    """Make the next heartbeat compute a target assignment."""
    draft.record(group.record(replace(group.epoch, epoch=group.epoch.epoch + 1, timestamp=draft.now_ms)))


def start_timers(group: ConsumerGroup, draft: Draft) -> None:
    """Start the timers of all members of a group that was just loaded or converted."""
    for member_id, member in group.members.items():
        extend_session(group, member_id, member, draft)
        if group.assignment(member_id).revoking:
            draft.set_timer(RevocationTimer(group.group_id, member_id), member.rebalance_timeout_ms)


def extend_session(group: ConsumerGroup, member_id: str, member: MemberMetadata, draft: Draft) -> None:
    """Restart a member's session timer. Only a classic member chooses its timeout."""
    timeout_ms = draft.limits.consumer_session_timeout_ms
    if member.classic is not None:
        timeout_ms = member.classic.session_timeout_ms
    draft.set_timer(ConsumerSessionTimer(group.group_id, member_id), timeout_ms)


def have_topics_changed(group: ConsumerGroup, topics: TopicView) -> bool:
    """Return whether a subscribed topic was created, grown or deleted since the group epoch began."""
    if group.topics_version == topics.version:
        return False
    subscribed = (subscription.topics(group.matches) for subscription in group.subscribers)
    if _hash_of(_shapes_of(subscribed, topics)) != group.epoch.metadata_hash:
        return True
    group.topics_version = topics.version
    return False


def cancel_timers(group: ConsumerGroup, member_id: str, draft: Draft) -> None:
    """Cancel a member's timers."""
    draft.cancel_timer(ConsumerSessionTimer(group.group_id, member_id))
    draft.cancel_timer(RevocationTimer(group.group_id, member_id))


def _delete_member(group: ConsumerGroup, member_id: str, draft: Draft) -> None:
    for record in group.member_tombstones(member_id):
        draft.record(record)
    cancel_timers(group, member_id, draft)


def _check_member(group: ConsumerGroup, request: ConsumerHeartbeat) -> ConsumerHeartbeatOutcome | None:
    member_id, instance_id, epoch = request.member_id, request.instance_id, request.member_epoch
    holder = group.static_members.get(instance_id or "")
    if epoch == JOIN_EPOCH:
        if holder is None or holder == member_id:
            return None
        # The classic protocol has no way to release an instance id. The newer member always wins.
        involves_classic = request.classic is not None or holder in group.classic_members
        is_released = involves_classic or group.assignment(holder).epoch == STATIC_LEAVE_EPOCH
        if is_released and member_id not in group.members:
            return None
        message = "Another member holds this instance id. Stop it, or wait for its session to expire."
        return ConsumerHeartbeatOutcome(ErrorCode.UNRELEASED_INSTANCE_ID, message)
    if holder is not None and holder != member_id:
        return ConsumerHeartbeatOutcome(ErrorCode.FENCED_INSTANCE_ID, "Another member has taken over this instance id.")
    if member_id not in group.members or (instance_id is not None and holder is None):
        return ConsumerHeartbeatOutcome(ErrorCode.UNKNOWN_MEMBER_ID, "The member is not in the group and must rejoin.")
    current = group.assignment(member_id)
    if epoch < JOIN_EPOCH or epoch == current.epoch or _missed_last_response(current, request):
        return None
    message = f"The member epoch is {current.epoch}, not {epoch}. The member must give up its partitions and rejoin."
    return ConsumerHeartbeatOutcome(ErrorCode.FENCED_MEMBER_EPOCH, message)


def _missed_last_response(current: Assignment, request: ConsumerHeartbeat) -> bool:
    """Return whether a member is one epoch behind, and reads nothing that is no longer assigned to it."""
    if request.owned is None or not current.epoch > request.member_epoch == current.previous_epoch:
        return False
    return all(partitions.issubset(current.assigned.get(topic, ())) for topic, partitions in request.owned.items())


def _leave(group: ConsumerGroup, request: ConsumerHeartbeat, topics: TopicView, draft: Draft) -> None:
    if request.member_epoch == LEAVE_EPOCH:
        remove_consumers(group, [request.member_id], topics, draft)
        return
    current = group.assignment(request.member_id)
    assigned = {topic_id: dict.fromkeys(epochs, JOIN_EPOCH) for topic_id, epochs in current.assigned.items()}
    away = replace(current, epoch=STATIC_LEAVE_EPOCH, assigned=assigned, revoking={})
    draft.record(group.record(away.stored(), request.member_id))
    draft.cancel_timer(RevocationTimer(group.group_id, request.member_id))


class _Heartbeat:
    """One heartbeat of a member that joins or stays."""

    def __init__(self, group: ConsumerGroup, request: ConsumerHeartbeat, topics: TopicView, draft: Draft) -> None:
        self._group = group
        self._request = request
        self._topics = topics
        self._draft = draft
        self._member_id = request.member_id
        self._old_id = group.static_members.get(request.instance_id or "", request.member_id)
        """The id under which the group knows the member. It differs when a static member returns."""
        self._is_new = self._old_id not in group.members
        self._old = old = group.members.get(self._old_id, _NEW_MEMBER)
        regex = (old.subscribed_topic_regex if request.regex is None else request.regex) or ""
        stored = group.matches.get(regex, frozenset())
        found = topics.matching(regex) if regex else None
        self._regex = regex
        self._matched = stored if found is None else found
        self._has_new_matches = self._matched != stored
        self._member = _updated(old, request, regex=regex, hidden=topics.hidden(self._matched))
        self._has_new_subscription = self._has_new_matches or (
            self._member != old and Subscription.of(self._member) != Subscription.of(old)
        )

    def handle(self) -> ConsumerHeartbeatOutcome:
        group, request, draft = self._group, self._request, self._draft
        if limit := self._exceeded_limit():
            return ConsumerHeartbeatOutcome(ErrorCode.GROUP_MAX_SIZE_REACHED, limit)
        self._record_member()
        target_epoch, target = self._target(self._group_epoch())
        before = group.assignment(self._old_id)
        if self._old_id != self._member_id:  # the new epoch makes step 4 record the assignment under the new id
            before = replace(before, epoch=JOIN_EPOCH)
        after = self._reconcile(before, target_epoch, target)
        extend_session(group, self._member_id, self._member, draft)
        has_changed = after is not before and after.partitions != before.partitions
        return ConsumerHeartbeatOutcome(
            member_id=self._member_id,
            member_epoch=after.epoch,
            heartbeat_interval_ms=draft.limits.consumer_heartbeat_interval_ms,
            assignment=after.partitions if request.is_full or has_changed else None,
        )

    def _exceeded_limit(self) -> str | None:
        group, members_max = self._group, self._draft.limits.consumer_members_max
        if self._is_new and len(group.members) >= members_max:
            return f"The group has reached group.consumer.max.size ({members_max})."
        if self._member == self._old:
            return None
        growth = member_size_bytes(self._member_id, self._member)
        growth -= 0 if self._is_new else member_size_bytes(self._old_id, self._old)
        growth += 0 if self._regex in group.matches else names_size_bytes(self._matched)
        if growth > 0 and group.size_bytes + growth > GROUP_METADATA_BYTES_MAX:
            return f"The members' subscriptions would exceed {GROUP_METADATA_BYTES_MAX} bytes."
        return None

    # --- step 1: the member ---

    def _record_member(self) -> None:
        group, draft = self._group, self._draft
        is_replacing = self._old_id != self._member_id
        if is_replacing:
            _delete_member(group, self._old_id, draft)
            draft.record(group.record(stored_target(group.targets.get(self._old_id, {})), self._member_id))
        if is_replacing or self._member != self._old:
            draft.record(group.record(self._member, self._member_id))
        if self._has_new_matches:
            matches = RegexTopics(topics=tuple(sorted(self._matched)), timestamp=draft.now_ms)
            draft.record(group.record(matches, self._regex))

    @cached_property
    def _subscriptions(self) -> Mapping[Subscription, Mapping[str, None]]:
        """The members of each subscription, after step 1."""
        subscriptions = dict(self._group.subscribers)
        if not self._is_new:
            old = Subscription.of(self._old)
            subscriptions[old] = {member_id: None for member_id in subscriptions[old] if member_id != self._old_id}
        new = Subscription.of(self._member)
        subscriptions[new] = {**subscriptions.get(new, {}), self._member_id: None}
        return {subscription: member_ids for subscription, member_ids in subscriptions.items() if member_ids}

    @cached_property
    def _subscribers(self) -> list[Subscribers]:
        matches = {**self._group.matches, self._regex: self._matched}
        return [Subscribers(list(ids), each.topics(matches)) for each, ids in self._subscriptions.items()]

    @cached_property
    def _shapes(self) -> Mapping[str, TopicShape]:
        """The subscribed topics that exist."""
        return _shapes_of((alike.topics for alike in self._subscribers), self._topics)

    @cached_property
    def _assignor(self) -> str:
        votes = self._group.votes - vote_of(self._old) + vote_of(self._member)
        return preferred_assignor(votes, self._draft.limits.assignors[0])

    # --- step 2: the group epoch ---

    def _group_epoch(self) -> int:
        group, draft = self._group, self._draft
        has_changed = self._has_new_subscription
        if self._member.server_assignor != self._old.server_assignor:
            has_changed |= self._assignor != preferred_assignor(group.votes, draft.limits.assignors[0])
        if not has_changed and group.topics_version == self._topics.version:
            return group.epoch.epoch
        metadata_hash = _hash_of(self._shapes)
        if not has_changed and metadata_hash == group.epoch.metadata_hash:
            group.topics_version = self._topics.version
            return group.epoch.epoch
        epoch = group.epoch.epoch + 1
        draft.record(group.record(GroupEpoch(epoch=epoch, metadata_hash=metadata_hash, timestamp=draft.now_ms)))
        return epoch

    # --- step 3: the target assignment ---

    def _target(self, group_epoch: int) -> tuple[int, Partitions]:
        """Return the assignment epoch and this member's target, after computing a new assignment if one is due."""
        group, draft, last = self._group, self._draft, self._group.target_epoch
        is_too_soon = 0 <= draft.now_ms - last.assignment_timestamp < draft.limits.assignment_interval_ms
        is_large = len(group.members) > IMMEDIATE_ASSIGNMENT_MEMBERS_MAX
        if group_epoch == last.assignment_epoch or (is_too_soon and is_large):
            return last.assignment_epoch, group.targets.get(self._old_id, {})
        previous = dict(group.targets)
        previous[self._member_id] = previous.pop(self._old_id, {})
        targets = ASSIGNORS[self._assignor](pools_of(self._subscribers, self._shapes, rank=self._rank), previous)
        for member_id in previous | dict(targets):
            if (target := targets.get(member_id, {})) != previous.get(member_id, {}):
                draft.record(group.record(stored_target(target), member_id))
        draft.record(group.record(TargetEpoch(assignment_epoch=group_epoch, assignment_timestamp=draft.now_ms)))
        for regex in sorted(group.matches.keys() - {subscription.regex for subscription in self._subscriptions}):
            draft.record(group.tombstone(RegexTopics, regex))
        return group_epoch, targets.get(self._member_id, {})

    def _rank(self, member_id: str) -> tuple[bool, str]:
        """Order static members first and by instance id, so that they keep their ranges when their ids change."""
        member = self._member if member_id == self._member_id else self._group.members[member_id]
        return member.instance_id is None, member.instance_id or member_id

    # --- step 4: the member's assignment ---

    def _reconcile(self, before: Assignment, target_epoch: int, target: Partitions) -> Assignment:
        """Record and return the member's next assignment, or return `before` itself if it is unchanged."""
        group, request, draft = self._group, self._request, self._draft
        if before.is_reconciled(target_epoch) and not self._has_new_subscription:
            return before

        def is_free(topic_id: UUID, partition: int) -> bool:
            return group.owner(topic_id, partition) in {None, self._old_id}

        names = Subscription.of(self._member).topics({self._regex: self._matched})
        subscribed = {shape.topic_id for name in names if (shape := self._topics.find(name)) is not None}
        after = reconcile(
            before, target, target_epoch=target_epoch, subscribed=subscribed, reported=request.owned, is_free=is_free
        )
        if after == before:
            return before
        after = replace(after, previous_epoch=request.member_epoch)
        draft.record(group.record(after.stored(), self._member_id))
        timer = RevocationTimer(group.group_id, self._member_id)
        if not after.revoking:
            draft.cancel_timer(timer)
        elif not before.is_still_revoking(request.owned):
            draft.set_timer(timer, self._member.rebalance_timeout_ms)
        return after


def _updated(old: MemberMetadata, request: ConsumerHeartbeat, *, regex: str, hidden: frozenset[str]) -> MemberMetadata:
    names, timeout_ms = request.topic_names, request.rebalance_timeout_ms
    return MemberMetadata(
        instance_id=request.instance_id or old.instance_id,
        rack_id=request.rack_id or old.rack_id,
        client_id=request.client.client_id,
        client_host=request.client.host,
        subscribed_topic_names=old.subscribed_topic_names if names is None else tuple(sorted(set(names))),
        subscribed_topic_regex=regex,
        rebalance_timeout_ms=old.rebalance_timeout_ms if timeout_ms == UNCHANGED_TIMEOUT else timeout_ms,
        server_assignor=request.assignor or old.server_assignor,
        classic=request.classic,
        hidden_topics=tuple(sorted(hidden)),
    )


def _shapes_of(subscribed: Iterable[Iterable[str]], topics: TopicView) -> Mapping[str, TopicShape]:
    names = set[str]().union(*subscribed)
    return {name: shape for name in sorted(names) if (shape := topics.find(name)) is not None}


def _hash_of(shapes: Mapping[str, TopicShape]) -> int:
    content = b"".join(topic_id.bytes + partition_count.to_bytes(4) for topic_id, partition_count in shapes.values())
    return int.from_bytes(blake2b(content, digest_size=8).digest(), signed=True) if shapes else 0
