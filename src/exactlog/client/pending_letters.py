"""Searches topics for the dead letters that wait for a redrive.

Only a `Processor` knows its dead-letter topic, so such a topic is recognized by its records. Reading every topic to its
end would take as long as its size. A topic therefore counts as having no letters if samples of the range have none.
"""

from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from time import monotonic
from typing import Final

from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.client.redrive_plan import offsets_at, progress_in
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY
from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.group.share.dead_letter_format import DeadLetter, decode_dead_letter, own_dead_letter_topic
from exactlog.core.group.share.redrive_progress_format import RedriveProgress
from exactlog.core.model.errors import DecodeError, ExactlogError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TopicPartition

SAMPLED_OFFSETS = 1_000
"""How many offsets are sampled at each end of a range, in all partitions together."""
_SAMPLED_OFFSETS_LEAST: Final = 10  # in each partition; a transaction's marker also takes an offset
_LETTER_TOPIC_KEY: Final = "errors.deadletterqueue.group.enable"

type _Offsets = Mapping[TopicPartition, int]
type _Progress = Mapping[TopicPartition, RedriveProgress]


class LetterSearch:
    """Counts pending letters for one report. `unknown` gets a sentence for each part that could not be searched.

    With `limit_s`, all searches together stop after that many seconds.
    """

    def __init__(self, client: Client, *, limit_s: float | None = None) -> None:
        self.unknown: list[str] = []
        self._client = client
        self._deadline = None if limit_s is None else monotonic() + limit_s

    async def letters_in(
        self, topic: str, ends: _Offsets | None = None, *, group_id: str | None = None
    ) -> list[tuple[str, TopicPartition, int]]:
        """Return the group, partition and offset of each pending letter before these ends, or in the whole topic."""
        found = []
        hidden: Counter[str] = Counter()
        progress: dict[str, _Progress | None] = {}
        try:
            starts, ends = await self._range(topic, ends)
            described = await self._client.describe_topic(topic, configs="optional")
            # A job can have a share group's headers too, if it is a forwarded letter.
            has_share_letters = all(
                each.value == "true" for each in described.configs if each.name == _LETTER_TOPIC_KEY
            )
            if group_id is None and not await self._has_sampled_letter(topic, starts, ends):
                return []
            async for key, offset, letter in self._letters(topic, starts, ends):
                if group_id not in {None, letter.group_id} or not (letter.is_from_processor or has_share_letters):
                    continue
                if letter.group_id not in progress:
                    progress[letter.group_id] = None
                    with suppress(KafkaError, DecodeError, ValueError):  # A header can be too long for a group's name.
                        progress[letter.group_id] = await self._progress(letter.group_id, starts)
                if (own := progress[letter.group_id]) is None:
                    hidden[letter.group_id] += 1
                elif own[key].is_pending(letter.source, offset):
                    found.append((letter.group_id, key, offset))
        except ExactlogError as error:  # A topic must be deletable, even if it cannot be read.
            self.unknown.append(f"Topic {topic} may have dead letters that were not counted: {error}.")
        self.unknown += [
            f"Group {name} has {count:,} dead letter(s) there that may wait for a redrive. "
            f"Its progress, in group {name}{REDRIVE_SUFFIX}, cannot be read."
            for name, count in sorted(hidden.items())
        ]
        return found

    async def jobs_of(self, group_id: str, topic: str) -> set[tuple[TopicPartition, int]]:
        """Return the jobs of a topic that a share group's redrive would read, because their letters have no copy."""
        jobs: set[tuple[TopicPartition, int]] = set()
        names = {own_dead_letter_topic(group_id)}  # It may have letters from before the group named another topic.
        unknown = f"Group {group_id} may have failed jobs that were not counted"
        try:
            names.add((await self._client.describe_group_configs(group_id)).get(DEAD_LETTER_TOPIC_KEY) or "")
        except KafkaError as error:
            self.unknown.append(f"{unknown}: {error}.")
        for name in sorted(names - {""}):
            try:
                topic_id = (await self._client.describe_topic(topic, configs="none")).topic_id
                starts, ends = await self._range(name)
                progress = await self._progress(group_id, starts)
                starts = {key: max(start, progress[key].first_pending) for key, start in starts.items()}
                async for key, offset, letter in self._letters(name, starts, ends):
                    is_pointer = letter.copy is None and letter.source.topic == topic and letter.may_be_from(topic_id)
                    if is_pointer and letter.group_id == group_id and progress[key].is_pending(letter.source, offset):
                        jobs.add((letter.source, letter.offset))
            except NotFoundError:  # The broker creates the topic with the first letter.
                continue
            except ExactlogError as error:
                self.unknown.append(f"{unknown}: {error}.")
        return jobs

    async def _range(self, topic: str, ends: _Offsets | None = None) -> tuple[_Offsets, _Offsets]:
        """Return the offsets that can be read without waiting for an open transaction."""
        if ends is None:
            described = await self._client.describe_topic(topic, configs="none")
            keys = [TopicPartition(topic, each.partition) for each in described.partitions]
        else:
            keys = list(ends)
        stable = await offsets_at(self._client, keys, LATEST, IsolationLevel.READ_COMMITTED)
        readable = {key: at if ends is None else min(at, ends[key]) for key, at in stable.items()}
        return await offsets_at(self._client, keys, EARLIEST), readable

    async def _progress(self, group_id: str, keys: _Offsets) -> _Progress:
        committed = await self._client.list_committed_offsets(group_id + REDRIVE_SUFFIX, partitions=list(keys))
        return {key: progress_in(committed, key) for key in keys}

    async def _has_sampled_letter(self, topic: str, starts: _Offsets, ends: _Offsets) -> bool:
        size = max(_SAMPLED_OFFSETS_LEAST, SAMPLED_OFFSETS // len(starts))
        middles = {key: min(start + size, ends[key]) for key, start in starts.items()}
        newest = {key: max(middles[key], end - size) for key, end in ends.items()}
        for first, last in ((starts, middles), (newest, ends)):
            async for _ in self._letters(topic, first, last):
                return True
        return False

    async def _letters(
        self, topic: str, starts: _Offsets, ends: _Offsets
    ) -> AsyncIterator[tuple[TopicPartition, int, DeadLetter]]:
        wanted = {key: Offset(start) for key, start in starts.items() if start < ends[key]}
        if not wanted:
            return
        async for key, records in self._client.consume_lists(wanted, ends={key: Offset(ends[key]) for key in wanted}):
            if self._deadline is not None and monotonic() > self._deadline:
                note = f"Topic {topic} may have dead letters that were not counted: it is too large to search."
                self.unknown += [] if note in self.unknown else [note]
                return
            for record in records:
                if (letter := decode_dead_letter(record)) is not None and letter.source.topic != topic:
                    yield key, record.offset, letter
