"""Erases the records of some keys from topics, from their retries and dead letters, and from their archives.

It is in this package because the client's layer cannot reach an archive. No step stores anything, and each can be
repeated. The order keeps a copy from appearing behind the erasure:

1. Search everything, and check every permission. Nothing changes before all of that has passed.
2. Require that the groups have read the records. A worker writes its retry or letter no later than its offset.
3. Erase the named topics. Then erase the copies, and search the new records until they have none.
4. Erase the archives last. One that was begun before step 3 is registered by then, so it is either erased or fails
   the erasure as unfinished. A later one reads a topic that is already erased.
"""

import itertools
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.backup.archive_erasure import delete_old_cuts, erase_from_part, search_part
from exactlog.backup.archive_plan import blocking
from exactlog.backup.erasure_locations import Part, given_parts, known_parts
from exactlog.backup.erasure_remnants import describe_remnants
from exactlog.backup.errors import BackupConflictError
from exactlog.backup.location import Location
from exactlog.client.arguments import check_collection, check_names
from exactlog.client.copy_topics import has_forwarded_headers, is_declared_for_copies
from exactlog.client.ports import LATEST, Client
from exactlog.client.redrive_plan import offsets_at
from exactlog.client.unread_losses import find_losses
from exactlog.clouds.addresses import is_bucket_url
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.group.retry_format import retry_step_of
from exactlog.core.model.errors import DataLossError, ExactlogError, NotFoundError, UnavailableError, UnsupportedError
from exactlog.core.model.flags import check_flags
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import SCHEMAS_TOPIC
from exactlog.core.protocol.messages.delete_records import KeyErasure, KeyMatch

ROUNDS_MAX: Final = 10
"""The call fails if it still finds new copies after erasing this many times."""
_ALL_OFFSETS: Final = 2**63 - 1

type Progress = Callable[[str, int, int], None]


class ErasedRecords(Struct, frozen=True):
    """The number of erased records in a topic, or in one of its archives. It includes those of aborted transactions."""

    topic: str
    archive: str | None
    records: int


class ErasureReport(Struct, frozen=True, kw_only=True):
    """The result of `erase_keys`, or with `dry_run` its forecast.

    Attributes:
        erased: the named topics, and each other topic and archive that had records to erase.
        unmatched_keys: the keys that matched no record.
        remains: a sentence for each place that keeps a copy or may keep one, and until when.
    """

    erased: list[ErasedRecords]
    unmatched_keys: list[bytes]
    remains: list[str]


async def erase_keys(
    client: Client,
    topics: str | Collection[str],
    keys: Iterable[str | bytes],
    *,
    archives: Collection[Location] = (),
    accept_loss: bool = False,
    allow_remnants: bool = False,
    dry_run: bool = False,
) -> ErasureReport:
    """Remove every record with these keys from topics, their retries, dead letters and archives. This is a preview.

    After an error, repeat the call. See docs/erasure.md.

    Args:
        keys: the exact keys. A `str` is encoded as UTF-8.
        archives: locations that the broker does not know.
        accept_loss: also erase records that a group has not read.
        allow_remnants: erase on a cluster, whose replication logs keep recent writes for a while.
        dry_run: search and check, but change nothing.

    Raises:
        ValueError: there is no topic or no key, or a key is empty.
        DataLossError: a group has not read some of the records.
        UnsupportedError: the broker cannot erase by key, or it is a cluster and `allow_remnants` is false.
        BackupConflictError: an archive is unfinished, or belongs to another topic.
        KafkaError: a permission is missing, or a topic is compacted or belongs to an event journal or a WAL.
    """
    check_flags(accept_loss=accept_loss, allow_remnants=allow_remnants, dry_run=dry_run)
    eraser = KeyEraser(topics, keys, archives=archives, accept_loss=accept_loss, allow_remnants=allow_remnants)
    forecast = await eraser.plan(client)
    return forecast if dry_run else await eraser.erase(client)


class KeyEraser:
    """One erasure: `plan`, then `erase`. The arguments and errors are those of `erase_keys`."""

    def __init__(
        self,
        topics: str | Collection[str],
        keys: Iterable[str | bytes],
        *,
        archives: Collection[Location],
        accept_loss: bool,
        allow_remnants: bool,
    ) -> None:
        check_collection("archives", archives)
        self._topics = tuple(dict.fromkeys(check_names("topics", topics)))
        check_collection("keys", keys)
        self._keys = tuple(dict.fromkeys(map(_checked_key, keys)))
        if not (self._topics and self._keys):
            raise ValueError("an erasure needs at least one topic and one key")
        self._locations = [os.fspath(each) for each in archives]
        self._accepts_loss = accept_loss
        self._allows_remnants = allow_remnants
        self._is_cluster = False
        self._searched: dict[TopicPartition, int] = {}  # the end of each partition's last search
        self._pending: dict[TopicPartition, KeyErasure] = {}
        self._with_originals: set[str] = set()
        self._counts: Counter[tuple[str, str | None]] = Counter({(topic, None): 0 for topic in self._topics})
        self._matched: set[bytes] = set()
        self._parts: dict[str, Sequence[KeyMatch]] = {}  # the result of each part's search, by its URL
        self._left: defaultdict[str, list[KeyMatch]] = defaultdict(list)  # the copies that are not erased, by topic
        self._notes: dict[str, None] = {}

    async def plan(self, client: Client, progress: Progress = lambda _unit, _done, _total: None) -> ErasureReport:
        """Search and check everything, and change nothing."""
        found = {topic: await self._search(client, topic, progress) for topic in self._topics}
        if self._is_cluster and not self._allows_remnants:
            raise UnsupportedError(
                "cannot erase completely, because the members of a cluster keep recent writes in their replication "
                "logs; nothing was changed",
                hint="Pass --allow-remnants (allow_remnants=True). The report then says when they are removed.",
            )
        for topic, matches in found.items():
            await self._check_groups(client, topic, matches)
            self._add(topic, matches)
        await self._find_copies(client, progress)
        await self._find_parts(client, progress)
        return await self._report(client)

    async def erase(self, client: Client, progress: Progress = lambda _unit, _done, _total: None) -> ErasureReport:
        """Erase what `plan` has found, and the copies that have appeared since."""
        for _ in range(ROUNDS_MAX):
            for name, erasure in self._pending.items():
                report = partial(_report, progress, f"offsets of {name} erased", erasure.end_offset)
                await client.apply_key_erasure(name, erasure, report)
            self._pending.clear()
            await self._find_copies(client, progress)
            if not self._pending:
                break
        else:
            raise UnavailableError(
                f"the erasure is not complete, because {min(self._pending).topic} keeps getting records with the keys",
                hint="Stop the programs that write these keys, and repeat the erasure.",
            )
        for part in await self._find_parts(client, progress):
            if self._parts[part.store.url]:
                counter = _counting(progress, f"batches of {part.store.url} erased")
                await blocking(partial(erase_from_part, part.store, self._erasure(part.topic), progress=counter))
            await blocking(partial(delete_old_cuts, part.store))  # also those of an erasure that was interrupted
        for topic in self._topics:
            later = await self._search(client, topic, progress)
            if count := sum(each.count for matches in later.values() for each in matches):
                self._notes[f"Topic {topic} has {count:,} later record(s) with the keys. Repeat the erasure."] = None
        return await self._report(client)

    def _erasure(self, topic: str, start: int = 0, end: int = _ALL_OFFSETS) -> KeyErasure:
        sources = () if topic in self._topics else self._topics
        return KeyErasure(keys=self._keys, sources=sources, start_offset=start, end_offset=end)

    async def _search(self, client: Client, topic: str, progress: Progress) -> dict[TopicPartition, Sequence[KeyMatch]]:
        """Search the offsets that no earlier call has covered."""
        names = await _partitions_of(client, topic)
        found: dict[TopicPartition, Sequence[KeyMatch]] = {}
        for name, end in (await offsets_at(client, names, LATEST)).items():
            start = self._searched.get(name, 0)
            if start < end or (name not in self._searched and topic in self._topics):  # The broker checks the topic.
                search = replace(self._erasure(topic, start, end), is_search=True)
                report = partial(_report, progress, f"offsets of {name} searched", end)
                status = await client.apply_key_erasure(name, search, report)
                found[name], self._searched[name] = status.matches, end
                self._is_cluster = status.is_cluster
                if status.has_originals:
                    self._with_originals.add(topic)
        return found

    def _add(self, topic: str, found: Mapping[TopicPartition, Sequence[KeyMatch]]) -> None:
        for name, matches in found.items():
            # Without a match, the broker only deletes its commit journal, which outlives a segment that was trimmed.
            self._pending[name] = self._erasure(topic, 0, self._searched[name] if matches else 0)
            self._count(topic, None, matches)

    def _count(self, topic: str, location: str | None, matches: Sequence[KeyMatch]) -> None:
        self._counts[topic, location] += sum(each.count for each in matches)
        self._matched.update(each.key for each in matches)

    async def _check_groups(
        self, client: Client, topic: str, found: Mapping[TopicPartition, Sequence[KeyMatch]]
    ) -> None:
        """Fail if a group has not read a named topic's records. Note every worker that may still hold one."""
        ends = {name: max(each.end_offset for each in matches) for name, matches in found.items() if matches}
        if not ends:
            return
        losses = await find_losses(client, ends)
        self._notes |= dict.fromkeys(losses.unknown)
        for loss in losses.losses:
            if loss.kind in {"letters", "failed jobs"}:
                continue
            if loss.kind != "retries" and loss.has_position and topic in self._topics and not self._accepts_loss:
                raise DataLossError(
                    f"nothing was erased, because group {loss.group} has not read the keys' last record in topic "
                    f"{topic}, and one of its workers could write a new dead letter with it",
                    hint="Let the group catch up, and repeat the erasure. For a group that no longer reads this topic, "
                    "run `exactlog group delete-offsets`. To erase anyway, pass --accept-loss (accept_loss=True).",
                )
            note = (
                f"Group {loss.group} has not read all of the keys' records in topic {topic}, and loses them. A running "
                "worker may still hold one and write a new copy, so repeat the erasure when the group has caught up."
            )
            self._notes[note] = None

    async def _find_copies(self, client: Client, progress: Progress) -> None:
        for topic in await self._other_topics(client):
            with suppress(NotFoundError):  # It was deleted after the listing.
                found = await self._search(client, topic, progress)
                own = {name: some for name, each in found.items() if (some := self._from_named(each))}
                is_erased = bool(own) and await self._is_for_copies(client, topic)
                self._left[topic] += [
                    each for some in found.values() for each in some if not (is_erased and each.source in self._topics)
                ]
                if is_erased:
                    await client.check_erasure(min(own))
                    if retry_step_of(topic):
                        await self._check_groups(client, topic, own)
                    self._add(topic, own)

    async def _other_topics(self, client: Client) -> list[str]:
        return [each.name for each in await client.list_topics() if each.name not in {*self._topics, SCHEMAS_TOPIC}]

    def _from_named(self, matches: Iterable[KeyMatch]) -> list[KeyMatch]:
        return [each for each in matches if each.source in self._topics]

    async def _is_for_copies(self, client: Client, topic: str) -> bool:
        if await is_declared_for_copies(client, topic):
            return True
        return topic not in self._with_originals and not await has_forwarded_headers(client, topic)

    async def _find_parts(self, client: Client, progress: Progress) -> list[Part]:
        """Search the parts that no earlier call has seen, and return all in which to erase."""
        given = [part for url in self._locations for part in await blocking(partial(given_parts, url))]
        erased = []
        # A dead-letter topic can have moved all its letters to an archive, so that only the archive shows what it is.
        others = [each for each in await self._other_topics(client) if each not in self._with_originals]
        for topic in dict.fromkeys([*self._topics, *self._changed_topics(), *others]):
            try:
                parts = await blocking(partial(known_parts, topic, await _known_archives(client, topic), given))
                parts = list({each.store.url: each for each in (*parts, *given) if each.topic == topic}.values())
                erased += await self._search_parts(client, topic, parts, progress)
            except ExactlogError as error:
                if topic in self._changed_topics() or any(each.topic == topic for each in given):
                    raise
                self._notes[f"The archives of topic {topic} were not searched for dead letters: {error}."] = None
        if stray := next((each for each in given if each.topic not in {part.topic for part in erased}), None):
            raise BackupConflictError(
                f"{stray.location} is an archive of topic {stray.topic}, which this erasure does not change",
                hint="Name that topic too, or leave out its archive.",
            )
        return erased

    async def _search_parts(self, client: Client, topic: str, parts: list[Part], progress: Progress) -> list[Part]:
        """Return the parts, unless they belong to a topic that was not named and is not for copies."""
        is_named = topic in self._topics
        new = [part for part in parts if part.store.url not in self._parts]
        for part in new:
            report = _counting(progress, f"batches of {part.store.url} searched")
            status = await blocking(partial(search_part, part.store, self._erasure(topic), progress=report))
            self._parts[part.store.url] = status.matches if is_named else self._from_named(status.matches)
            if status.has_originals:
                self._with_originals.add(topic)
                if topic not in self._changed_topics():
                    return []
        if parts and not is_named and topic not in self._changed_topics():
            if not await self._is_for_copies(client, topic):
                return []
            if any(self._parts[part.store.url] for part in new):
                await client.check_erasure(TopicPartition(topic, 0))
        for part in new:
            if matches := self._parts[part.store.url]:
                self._count(topic, part.location, matches)
            if is_bucket_url(part.location) and topic in self._changed_topics():
                self._notes[f"If the bucket of {part.location} is versioned, delete its old versions too."] = None
        return parts

    def _changed_topics(self) -> set[str]:
        return {topic for topic, _ in self._counts}

    async def _report(self, client: Client) -> ErasureReport:
        changed = self._changed_topics()
        left = [
            f"Topic {topic} keeps {count:,} record(s) with the keys that name an erased topic as their source. They "
            "may be a program's own records. To erase the keys there, name that topic too."
            for topic, matches in self._left.items()
            if (count := sum(each.count for each in matches if each.source in changed))
        ]
        return ErasureReport(
            erased=[ErasedRecords(*where, count) for where, count in self._counts.items()],
            unmatched_keys=[key for key in self._keys if key not in self._matched],
            remains=[*self._notes, *left, *await describe_remnants(client, is_cluster=self._is_cluster)],
        )


def _checked_key(key: object) -> bytes:
    if not isinstance(key, str | bytes):
        raise TypeError(f"each of keys must be a str or bytes, not {type(key).__name__}")
    if not key:
        raise ValueError("a key to erase must not be empty")
    return key.encode() if isinstance(key, str) else key


def _report(progress: Progress, unit: str, total: int, done: int) -> None:
    progress(unit, done, total)


def _counting(progress: Progress, unit: str) -> Callable[[], None]:
    counter = itertools.count(1)
    return lambda: progress(unit, next(counter), 0)


async def _known_archives(client: Client, topic: str) -> list[KnownArchive]:
    found = await client.describe_archives(await _partitions_of(client, topic))
    return [archive for archives in found.values() for archive in archives or ()]


async def _partitions_of(client: Client, topic: str) -> list[TopicPartition]:
    described = await client.describe_topic(topic, configs="none")
    return [TopicPartition(topic, each.partition) for each in described.partitions]
