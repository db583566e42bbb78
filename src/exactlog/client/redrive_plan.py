"""Finds a group's dead letters, the partitions to which they may be resent, and the other readers of those."""

import shlex
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from msgspec import Struct

from exactlog.client.denials import is_denial
from exactlog.client.groups import CommittedOffset, GroupDescription, GroupListing
from exactlog.client.idle_groups import DELETION_HINT, long_idle, name_groups
from exactlog.client.offset_reset import offsets_of
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel, TopicDescription
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY
from exactlog.core.group.limits import REDRIVE_SUFFIX, is_sink_record
from exactlog.core.group.share.dead_letter_format import decode_dead_letter, own_dead_letter_topic
from exactlog.core.group.share.redrive_progress_format import RedriveProgress, decode_redrive_progress
from exactlog.core.model.errors import ConfigError, DecodeError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition

_LOOK_BACK_OFFSETS: Final = 10_000
"""How far before a group's progress each partition is searched for other groups' letters."""

type _LastLetters = dict[tuple[TopicPartition, TopicPartition], int]
"""The offset of a group's last letter, for each partition of the dead-letter topic and each source."""


class RedrivePlan(Struct, frozen=True, kw_only=True):
    """The scope of a redrive. The ends are fixed in advance, so a job that fails again waits for the next redrive.

    Attributes:
        topic: the dead-letter topic.
        sources: the partitions that the group reads. A letter is only a record, so it may not name any other.
        compacted: a processor's compacted topics, which are left out of `sources`.
        reads_aborted: whether the workers also get the jobs of aborted transactions.
        blocked: the partitions of the dead-letter topic in which an open transaction begins at the end in `ends`.
    """

    group_id: str
    topic: str
    ends: Mapping[TopicPartition, Offset]
    sources: frozenset[TopicPartition]
    is_share_group: bool
    compacted: frozenset[str] = frozenset()
    reads_aborted: bool = False
    blocked: frozenset[TopicPartition] = frozenset()


def redrive_command(group_id: str, topic: str) -> str:
    """Return the shell command that redrives a group's letters in a topic."""
    arguments = ["--topic", topic, "--", group_id] if group_id.startswith("-") else [group_id, "--topic", topic]
    return shlex.join(["exactlog", "group", "redrive", *arguments])


async def plan_redrive(client: Client, group_id: str, topic: str | None = None) -> RedrivePlan:
    """Find a group's sources and the current end of its dead-letter topic, which only a processor's group must name.

    Raises:
        NotFoundError: the group or that topic does not exist.
        ConfigError: the dead-letter topic is unknown, or is neither the share group's current nor its own one.
    """
    group = await client.describe_group(group_id)
    if group.share_offsets is None:
        return await _plan_for_processor(client, group, topic)
    settings = await client.describe_group_configs(group_id)
    configured = settings.get(DEAD_LETTER_TOPIC_KEY)
    own = own_dead_letter_topic(group_id)  # it may have letters from before the group named another topic
    topic = topic or configured
    if not topic:
        hint = f"Set {DEAD_LETTER_TOPIC_KEY} with `exactlog group config`. The broker's log names earlier failures."
        raise ConfigError(f"share group {group_id} has no dead-letter topic", hint=hint)
    if topic not in {configured, own}:
        problem = f"the dead-letter topic of share group {group_id} is {configured or own}, not {topic}"
        raise ConfigError(problem, hint="Leave out --topic.")
    try:
        ends, blocked = await _stable_ends(client, topic)
    except NotFoundError:
        if topic != own:
            raise
        ends, blocked = {}, frozenset()  # the broker creates it with the first letter
    return RedrivePlan(
        group_id=group_id,
        topic=topic,
        ends=ends,
        blocked=blocked,
        sources=frozenset(group.share_offsets),
        is_share_group=True,
        reads_aborted=settings.get("share.isolation.level") != "read_committed",
    )


async def _plan_for_processor(client: Client, group: GroupDescription, topic: str | None) -> RedrivePlan:
    if not topic:
        raise ConfigError(
            f"{group.group_id} is a consumer group, so the broker does not know its dead-letter topic",
            hint=f"Name the Processor's dead_letter_topic: `{redrive_command(group.group_id, 'TOPIC')}`.",
        )
    sources: set[TopicPartition] = set()
    compacted = set()
    for name in await topics_read_by(client, group):
        with suppress(NotFoundError):  # an assignment can outlast its topic
            described = await client.describe_topic(name)
            if any(each.name == "cleanup.policy" and "compact" in (each.value or "") for each in described.configs):
                compacted.add(name)
            else:
                sources.update(_partitions_of(described))
    ends, blocked = await _stable_ends(client, topic)
    return RedrivePlan(
        group_id=group.group_id,
        topic=topic,
        ends=ends,
        blocked=blocked,
        sources=frozenset(sources),
        is_share_group=False,
        compacted=frozenset(compacted),
    )


async def topics_read_by(client: Client, group: GroupDescription) -> set[str]:
    """Return the topics in which a group has offsets or assigned partitions."""
    assigned = [each for member in group.members for each in member.assigned or ()]
    return {each.topic for each in [*await offsets_of(client, group), *assigned]}


async def other_readers(
    client: Client,
    group_id: str | None,
    sources: Collection[TopicPartition],
    report: Callable[[str], None],
    *,
    known: Mapping[str, Collection[TopicPartition]] = {},
) -> dict[GroupListing, set[str]]:
    """Return the groups other than `group_id`, each with the topics of `sources` that it reads. Report hidden ones.

    The groups that have long been idle come last. `known` has the partitions of groups that need no request.
    """
    readers = {}
    denials: list[KafkaError] = []
    # A listing omits the groups that the user may not describe. A request for the name `*` is denied to such a user.
    # It lies between two listings, so if it succeeds, one of them is complete even if the permission has just changed.
    listings = await client.list_groups()
    with _collecting_denial(denials):
        await client.list_committed_offsets("*")
    groups = {each.group_id: each for each in (*listings, *await client.list_groups())}
    topics = {each.topic for each in sources}
    for group in sorted(groups.values(), key=lambda each: (each.kept_idle_ms, each.group_id)):
        if group.group_id == group_id or is_sink_record(group.group_id):
            continue
        with _collecting_denial(denials), suppress(NotFoundError):  # it may have been deleted after the listing
            read = known[group.group_id] if group.group_id in known else await _read_by(client, group, sources)
            if common := {each.topic for each in read} & topics:
                readers[group] = common
    if denials:
        report(f"cannot check whether hidden groups would also read the resent records: {denials[0]}")
    return readers


def report_idle_readers(readers: Iterable[GroupListing], report: Callable[[str], None]) -> None:
    """Say which of the other readers have long been idle, and how to delete them."""
    if idle := long_idle(readers):
        report(f"these other readers have long had no member and no commit: {name_groups(idle)}. {DELETION_HINT}")


async def _read_by(client: Client, listing: GroupListing, sources: Collection[TopicPartition]) -> list[TopicPartition]:
    if listing.kept_idle_ms:  # It is a consumer group without members, and a broker can have very many of those.
        return list(await client.list_committed_offsets(listing.group_id, partitions=sources))
    group = await client.describe_group(listing.group_id)
    assigned = [each for member in group.members for each in member.assigned or ()]
    return [*assigned, *await offsets_of(client, group, sources)]


@contextmanager
def _collecting_denial(denials: list[KafkaError]) -> Iterator[None]:
    try:
        yield
    except KafkaError as error:
        if not is_denial(error):
            raise
        denials.append(error)


async def other_letter_groups(client: Client, plan: RedrivePlan) -> dict[str, bool]:
    """Return the other groups that have letters in the dead-letter topic, and whether any may still need a redrive.

    A group's progress also passes the letters of the others, so the search starts before it. The distance is limited,
    so that old letters do not slow every redrive. A renamed group has no progress at first, and reads the whole topic.
    """
    groups: defaultdict[str, _LastLetters] = defaultdict(dict)
    own = await _known_progress(client, plan, plan.group_id)
    starts = {
        partition: Offset(max(log_start, min(own[partition].offset, plan.ends[partition]) - _LOOK_BACK_OFFSETS))
        for partition, log_start in (await offsets_at(client, plan.ends, EARLIEST)).items()
    }
    async for partition, records in client.consume_lists(
        starts, ends=plan.ends, isolation=IsolationLevel.READ_COMMITTED
    ):
        for record in records:
            if (letter := decode_dead_letter(record)) and letter.group_id != plan.group_id:
                groups[letter.group_id][partition, letter.source] = record.offset
    return {group_id: await _may_be_pending(client, plan, group_id, groups[group_id]) for group_id in sorted(groups)}


async def _may_be_pending(client: Client, plan: RedrivePlan, group_id: str, letters: _LastLetters) -> bool:
    progress = await _known_progress(client, plan, group_id)
    return any(  # a corrected letter says nothing about the earlier ones
        progress[at].is_pending(source, last) or last in progress[at].resent for (at, source), last in letters.items()
    )


async def _known_progress(client: Client, plan: RedrivePlan, group_id: str) -> dict[TopicPartition, RedriveProgress]:
    """Return a group's progress, or that of a group without redrives if it is unreadable."""
    try:
        committed = await client.list_committed_offsets(group_id + REDRIVE_SUFFIX, partitions=list(plan.ends))
        return {partition: progress_in(committed, partition) for partition in plan.ends}
    except KafkaError, DecodeError:  # a redrive needs only its own group's progress, and reports that error itself
        return {partition: RedriveProgress() for partition in plan.ends}


def progress_in(committed: Mapping[TopicPartition, CommittedOffset], partition: TopicPartition) -> RedriveProgress:
    """Return the progress in a partition of the dead-letter topic, given the offsets of the group that records it."""
    found = committed.get(partition)
    return RedriveProgress() if found is None else decode_redrive_progress(found.offset, found.metadata)


async def _stable_ends(client: Client, topic: str) -> tuple[dict[TopicPartition, Offset], frozenset[TopicPartition]]:
    """Return the last stable offsets, and the partitions that have records after them."""
    partitions = _partitions_of(await client.describe_topic(topic, configs="none"))
    written = await offsets_at(client, partitions, LATEST)  # first, so that a new record does not count as hidden
    stable = await offsets_at(client, partitions, LATEST, IsolationLevel.READ_COMMITTED)
    return stable, frozenset(each for each in partitions if stable[each] < written[each])


def _partitions_of(topic: TopicDescription) -> list[TopicPartition]:
    return [TopicPartition(topic.name, each.partition) for each in topic.partitions]


async def offsets_at(
    client: Client,
    partitions: Collection[TopicPartition],
    time: TimestampMs,
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
) -> dict[TopicPartition, Offset]:
    listed = await client.list_offsets(dict.fromkeys(partitions, time), isolation=isolation)
    return {partition: each.offset or Offset(0) for partition, each in listed.items()}
