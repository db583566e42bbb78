"""Lets a source read a topic's archives and the topic as one log.

An archive keeps its records' offsets, so only the reads below a partition's log start change. Which offsets those are
is decided when they are fetched, because a trim can follow the plan: the source tries the log first, and turns to the
archives if the log no longer has the offset. A read of a topic that was never trimmed therefore costs nothing more.

Including archives unasked would double the rows of a program that reads them itself, and replay years into a new
stream. So `extents` starts at the first archive only with the option `archives`, or for a reader with stored positions.
Without the option, a new read calls `require_choice`, which fails if it would omit archived records.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from exactlog.backup.archive_registration import shared_archives
from exactlog.backup.reader import CutPrunedError
from exactlog.core.backup.backup_format import RangeTimes
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.log.positions import PartitionHistory, ReadPosition
from exactlog.core.model.errors import ExactlogError, LogChangedError, NotFoundError, OffsetOutOfRangeError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.errors import ArchivedRecordsError
from exactlog.pipeline.read.archive_parts import ArchiveParts, Span
from exactlog.pipeline.read.backup_source import PartSource
from exactlog.pipeline.read.kafka_options import EARLIEST, LATEST, Offsets, Times
from exactlog.pipeline.read.planning import narrow
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice, Source, VisibleBatch, name_partition

if TYPE_CHECKING:

    class _Log(Source):
        """The methods that `WithArchives` needs from the next class in a source's bases."""

        topic_ids: dict[str, str]

        def extents(self) -> Mapping[TopicPartition, Extent]: ...
        def histories(
            self, topic_partitions: Collection[TopicPartition]
        ) -> Mapping[TopicPartition, PartitionHistory]: ...
        def split(self, piece: Slice, *, bytes_max: int) -> list[Slice]: ...
        def count_rows(self, piece: Slice) -> int: ...
        def batches(self, piece: Slice) -> Iterator[VisibleBatch]: ...
        def close(self) -> None: ...
        def size(self, piece: Slice) -> int: ...
        def counts_from_headers(self, pieces: Sequence[Slice], /) -> bool: ...
        def starts_since(self, extents: Mapping[TopicPartition, Extent], time_ms: int) -> dict[TopicPartition, int]: ...
        def known_archives(
            self, names: Collection[TopicPartition]
        ) -> Mapping[TopicPartition, Sequence[KnownArchive]]: ...

else:
    _Log = object

_ONLY_THE_TOPIC: Final = (
    "The list of a topic's archives is stored with the groups. To read without it, pass archives=False (--no-archives)."
)


class _Archived(NamedTuple):
    """A partition's archives, oldest first and cut at its log start, and the log's own history."""

    known: Sequence[KnownArchive]
    history: PartitionHistory


class WithArchives(_Log):
    """A mixin for `BrokerSource` and `PathSource`.

    Args:
        resumes: whether the reader has stored positions, which continue through the archives by themselves.
    """

    def __init__(self, options: ReadOptions, columns: Collection[str], *, resumes: bool) -> None:
        self._read = options
        self._resumes = resumes
        self._parts = ArchiveParts(options, columns)
        self._starts: dict[TopicPartition, int] = {}  # the log starts, as far as this source has seen them
        self._archived: dict[TopicPartition, _Archived | None] = {}
        self._unknown: set[TopicPartition] = set()  # The broker may have forgotten the archives of these.
        self._ids: dict[str, str] = {}
        self._checked: dict[TopicPartition, tuple[int, int | None]] = {}

    @property
    def _includes_archives(self) -> bool:
        """Whether every read begins at the first archive."""
        return bool(self._read.archives)

    @property
    def _may_read_archives(self) -> bool:
        """An archive does not wait for streams, so one that tolerates losses must not skip archived records either."""
        is_unstated = self._read.archives is None
        return self._includes_archives or (is_unstated and (self._resumes or self._read.fail_on_data_loss))

    def extents(self) -> Mapping[TopicPartition, Extent]:
        return self._widened(super().extents())

    def histories(self, topic_partitions: Collection[TopicPartition]) -> Mapping[TopicPartition, PartitionHistory]:
        histories = dict(super().histories(topic_partitions))
        if self._includes_archives or self._resumes:
            for name in histories.keys() & self._starts.keys():  # A task has not listed the extents.
                self._note_start(name, max(self._starts[name], histories[name].start_offset))
            for name, (known, _) in self._archives_of(histories).items():
                first = known[0]
                changes = {"archived_start": first.start_offset, "trimmed_timestamp": first.times.trimmed_ms}
                histories[name] = replace(histories[name], **changes)
        return histories

    def split(self, piece: Slice, *, bytes_max: int) -> list[Slice]:
        def of_span(span: Span) -> list[Slice]:
            if span.part is None:  # The task skips it, or reports the gap.
                return [replace(_within(piece, span.offsets), size_bytes=0)]
            found = self._from_part(piece, span, lambda part, own: part.split(own, bytes_max=bytes_max))
            return [
                replace(_within(piece, range(each.start_offset, each.end_offset)), size_bytes=each.size_bytes)
                for each in found
            ]

        of_log = super().split
        lists = self._divided(piece, lambda rest: of_log(rest, bytes_max=bytes_max), of_span, is_timely=True)
        return [each for found in lists for each in found]

    def count_rows(self, piece: Slice) -> int:
        def of_span(span: Span) -> int:
            if span.url is None:
                raise _gap(TopicPartition(piece.topic, piece.partition), span)
            return 0 if span.part is None else self._from_part(piece, span, PartSource.count_rows)

        return sum(self._divided(piece, super().count_rows, of_span))

    def size(self, piece: Slice) -> int:
        def of_span(span: Span) -> int:
            return 0 if span.part is None else self._from_part(piece, span, PartSource.size)

        return sum(self._divided(piece, super().size, of_span))

    def counts_from_headers(self, pieces: Sequence[Slice], /) -> bool:
        return super().counts_from_headers([each for each in pieces if each.end_offset > self._archived_end(each)])

    def batches(self, piece: Slice) -> Iterator[VisibleBatch]:
        reached, failed_at = piece.start_offset, None
        while failed_at is None or reached < piece.end_offset:
            try:
                for batch in self._batches(piece if reached == piece.start_offset else _from(piece, reached)):
                    yield batch
                    reached = batch.header.next_offset
            except CutPrunedError:
                if failed_at == reached:
                    raise
                failed_at = reached
                self._reopen_parts()
            else:
                return

    def _reopen_parts(self) -> None:
        """Move to the newest cut of each part, because an erasure has replaced one."""
        self._parts.refresh()

    def _batches(self, piece: Slice) -> Iterator[VisibleBatch]:
        name, reached = TopicPartition(piece.topic, piece.partition), piece.start_offset
        self._prepare(piece)
        while True:
            end = self._archived_end(piece)
            for span in self._spans(name, range(reached, min(end, piece.end_offset)), is_timely=True):
                yield from self._archived_batches(name, span)
                reached = span.offsets.stop
            if piece.start_offset < reached >= piece.end_offset:
                return
            try:
                for batch in super().batches(piece if reached == piece.start_offset else _from(piece, reached)):
                    yield batch
                    reached = min(piece.end_offset, batch.header.next_offset)
            except OffsetOutOfRangeError as error:
                if not self._has_moved_to_archives(piece, end, error):
                    raise
            else:
                return

    def _archived_batches(self, name: TopicPartition, span: Span) -> Iterator[VisibleBatch]:
        if span.url is None:
            raise _gap(name, span)
        if span.part is not None:
            with self._parts.reading(name, span) as part:
                yield from part.batches(Slice(*name, span.offsets.start, span.offsets.stop))

    def close(self) -> None:
        self._parts.refresh()
        super().close()

    def starts_since(self, extents: Mapping[TopicPartition, Extent], time_ms: int) -> dict[TopicPartition, int]:
        pieces = {name: Slice(*name, each.start_offset, each.end_offset) for name, each in extents.items()}
        ends = {name: min(piece.end_offset, self._archived_end(piece)) for name, piece in pieces.items()}
        rest = {name: replace(each, start_offset=max(each.start_offset, ends[name])) for name, each in extents.items()}
        starts = super().starts_since(rest, time_ms)
        for name, extent in extents.items():
            found = self._archived_since(name, range(extent.start_offset, ends[name]), time_ms)
            starts[name] = starts[name] if found is None else found
        return starts

    def log_start(self, name: TopicPartition) -> int:
        """Return the first offset that the log itself had when the extents were listed."""
        return self._starts.get(name, 0)

    def gaps(self, piece: Slice) -> list[range]:
        """List the offsets of a slice that were trimmed between two archives, or after the last."""
        offsets = range(piece.start_offset, min(piece.end_offset, self._archived_end(piece)))
        return [
            span.offsets
            for span in self._spans(TopicPartition(piece.topic, piece.partition), offsets)
            if span.url is None
        ]

    def require_choice(self, names: Collection[TopicPartition], options: ReadOptions) -> None:
        """Raise `ArchivedRecordsError` if a new read would omit archived records, and has not said that it may."""
        if not self._read.fail_on_data_loss or options.starting_version not in {None, 0, "earliest"}:
            return
        for name, known in self._omitted_archives(names if options.starting_offsets != "latest" else ()).items():
            start, end, since_ms = 0, self._starts[name], options.since_ms
            match options.starting_offsets:
                case Offsets(by_partition=offsets) if (offset := offsets.get(name, EARLIEST)) != EARLIEST:
                    start = end if offset == LATEST else offset
                case Times(ms=ms):
                    since_ms = max(since_ms or 0, ms if isinstance(ms, int) else ms.get(name, 0))
                case _:
                    pass
            if (
                isinstance(ending := options.ending_offsets, Offsets)
                and ending.by_partition.get(name, LATEST) != LATEST
            ):
                end = ending.by_partition[name]
            for each in known:
                if max(start, each.start_offset) < min(end, each.end_offset) and each.times.overlaps(
                    since_ms, options.until_ms
                ):
                    raise _omission(name, each)

    def _omitted_archives(self, names: Collection[TopicPartition]) -> dict[TopicPartition, Sequence[KnownArchive]]:
        """Return the archives that a new read leaves out. One without a URL stands for any that may be forgotten."""
        archived = self._archives_of(names)
        if not self._includes_archives:
            return {name: each.known for name, each in archived.items()}
        return {name: [KnownArchive(url="", end_offset=self._starts[name])] for name in names if name in self._unknown}

    def without_position(self, extents: Mapping[TopicPartition, Extent]) -> Mapping[TopicPartition, Extent]:
        """Return the extents in which a stream begins. One that `require_choice` exempts begins after the archives."""
        if self._includes_archives or self._read.fail_on_data_loss:
            return extents
        return {
            name: replace(each, start_offset=min(self.log_start(name), each.end_offset))
            for name, each in extents.items()
        }

    def require_same_log(self, name: TopicPartition, position: ReadPosition) -> None:
        """Raise `LogChangedError` if the archives have other records before a stored position than its reader saw.

        The log has forgotten the epochs of archived offsets. A restored broker writes under a higher epoch, whereas a
        position at a log start can have the next record's epoch. So only a higher epoch in the archive shows a change.
        """
        archived = self._archived.get(name)
        if archived is None or position.epoch is None or position.end >= archived.history.complete_from:
            return
        if self._checked.get(name) == (position.end, position.epoch):
            return
        for span in self._spans(name, range(max(0, position.end - 1), position.end)):
            if span.part is not None:
                with self._parts.reading(name, span) as part:
                    epoch = part.histories([name])[name].epoch_before(position.end)
                if epoch is not None and epoch > position.epoch:
                    raise LogChangedError(
                        f"{name_partition(name)} was read up to offset {position.end}, but the log was then restored "
                        f"from an older copy, and the archive at {span.url} has other records before that offset",
                        hint="Start again with a new checkpoint or table, and archives=True (--archives).",
                    )
        self._checked[name] = position.end, position.epoch

    def _widened(self, extents: Mapping[TopicPartition, Extent]) -> Mapping[TopicPartition, Extent]:
        """Note the log starts, and move each extent's start to the first archive if the read includes those."""
        if self._ids != self.topic_ids:
            self._ids, self._archived = dict(self.topic_ids), {}
        if isinstance(self._read.starting_version, int) and self._read.starting_version:
            return extents  # Archives have no versions.
        for name, extent in extents.items():
            self._note_start(name, extent.start_offset)
        widened = dict(extents)
        for name, (known, _) in self._archives_of(extents if self._includes_archives or self._resumes else ()).items():
            start, end = known[0].start_offset, extents[name].end_offset
            size = extents[name].size_bytes * (end - start) // max(1, end - extents[name].start_offset)
            widened[name] = replace(
                extents[name], start_offset=start, size_bytes=size if end > self._starts[name] else 0
            )
        return widened

    def _prepare(self, piece: Slice) -> None:
        """Note the log start before a slice is read, if the log would not reject an offset below it."""

    def _note_start(self, name: TopicPartition, start_offset: int) -> None:
        """A part is recorded before its trim, so the known archives stay valid until the log start moves."""
        if self._starts.setdefault(name, start_offset) != start_offset:
            self._starts[name] = start_offset
            self._archived.pop(name, None)
            self._parts.refresh()

    def _archives_of(self, names: Collection[TopicPartition]) -> dict[TopicPartition, _Archived]:
        """Return the archives of those partitions that have any which this source may read."""
        trimmed = [name for name in names if self._starts.get(name)] if self._may_read_archives else []
        if missing := [name for name in trimmed if name not in self._archived]:
            try:
                found = self.known_archives(missing)
            except ExactlogError as error:
                error.hint = f"{_ONLY_THE_TOPIC} {error.hint}".rstrip()
                raise
            self._unknown = (self._unknown | set(missing)) - found.keys()
            given = self._read.archives if isinstance(self._read.archives, tuple) else ()
            histories = super().histories([name for name in missing if given or found.get(name)])
            lists = {name: list(found[name]) for name in histories}
            for url in given:
                self._add_given(url, lists, histories)
            self._archived |= dict.fromkeys(missing)
            for name, history in histories.items():
                cut = [_cut(each, self._starts[name], history) for each in lists[name]]
                if known := sorted((each for each in cut if each.offsets), key=lambda each: each.start_offset):
                    self._archived[name] = _Archived(known, history)
        return {name: archived for name in trimmed if (archived := self._archived[name]) is not None}

    def _add_given(
        self,
        url: str,
        lists: Mapping[TopicPartition, list[KnownArchive]],
        histories: Mapping[TopicPartition, PartitionHistory],
    ) -> None:
        """Let a location of the option replace the same one at another URL, or else join the known ones."""
        location, parts = self._parts.location(url)
        if not parts:
            raise NotFoundError(f"{url} holds no finished archive", hint="Pass the location that --archive was given.")
        own = {name: history for name, history in histories.items() if name.topic == parts[0].plan.topic}
        for name, new in shared_archives(location, parts, own).items():
            same = [each for each in lists[name] if each.location_id == new.location_id]
            others = [
                each
                for each in lists[name]
                if each not in same and (each.location_id or each.end_offset - 1 not in new.offsets)
            ]
            lists[name][:] = [*others, replace(same[0] if same else new, url=url)]

    def _archived_end(self, piece: Slice) -> int:
        """Return the offset below which a slice is read from archives, or 0."""
        name = TopicPartition(piece.topic, piece.partition)
        start = self._starts.get(name, 0)
        is_decided = piece.cutoff is None or start <= piece.cutoff.stable_offset  # An archive has no commit times.
        return start if piece.start_offset < start and is_decided and self._archives_of([name]) else 0

    def _has_moved_to_archives(self, piece: Slice, end_before: int, error: OffsetOutOfRangeError) -> bool:
        name = TopicPartition(piece.topic, piece.partition)
        self._note_start(name, max(error.oldest, self._starts.get(name, 0)))
        return self._archived_end(piece) > end_before

    def _spans(
        self, name: TopicPartition, offsets: range, *, is_timely: bool = False, since_ms: int | None = None
    ) -> Iterator[Span]:
        """Divide archived offsets among their parts. With `is_timely`, only those in the read's times are needed."""
        if offsets:
            known, history = self._archives_of([name])[name]
            times = (self._read.since_ms, self._read.until_ms) if is_timely else (since_ms, None)
            for span in self._parts.spans(name, known, offsets, times):
                is_only_markers = span.url is None and span.offsets.start >= history.complete_from
                yield span._replace(url="") if is_only_markers else span

    def _divided[T](
        self, piece: Slice, of_log: Callable[[Slice], T], of_span: Callable[[Span], T], *, is_timely: bool = False
    ) -> list[T]:
        """Return a result for each archived span of a slice, and then one for its rest."""
        self._prepare(piece)
        while True:
            end = self._archived_end(piece)
            try:
                rest = [of_log(_from(piece, end) if end else piece)] if not end or end < piece.end_offset else []
            except OffsetOutOfRangeError as error:
                if not self._has_moved_to_archives(piece, end, error):
                    raise
            else:
                offsets = range(piece.start_offset, min(end, piece.end_offset))
                spans = self._spans(TopicPartition(piece.topic, piece.partition), offsets, is_timely=is_timely)
                return [*map(of_span, spans), *rest]

    def _from_part[T](self, piece: Slice, span: Span, read: Callable[[PartSource, Slice], T]) -> T:
        name = TopicPartition(piece.topic, piece.partition)
        own = Slice(*name, span.offsets.start, span.offsets.stop)
        try:
            with self._parts.reading(name, span) as part:
                return read(part, own)
        except CutPrunedError:  # An erasure has replaced the part's cut.
            self._parts.refresh()
        with self._parts.reading(name, span) as part:
            return read(part, own)

    def _archived_since(self, name: TopicPartition, offsets: range, time_ms: int) -> int | None:
        """Return the first archived offset that may have a record at or after a time. A gap counts if it had one."""
        gap = None
        for span in self._spans(name, offsets, since_ms=time_ms):
            if span.url is None:
                gap = span.offsets.start if gap is None else gap
            elif gap is not None and span.times.trimmed_ms >= time_ms:
                return gap
            elif span.part is not None:
                found = self._from_part(Slice(*name, 0, 0), span, lambda part, own: part.offset_at(own, time_ms))
                if found < span.offsets.stop:
                    return found
        return gap if gap is not None and self._archives_of([name])[name].history.trimmed_timestamp >= time_ms else None

    def archived_offsets_at(self, times: Mapping[TopicPartition, int]) -> dict[TopicPartition, int]:
        """Return the first archived offset at or after each time, if the read includes archives and they have one."""
        found = {}
        for name, (known, _) in self._archives_of(times if self._includes_archives else ()).items():
            offsets = range(known[0].start_offset, self._starts[name])
            if (offset := self._archived_since(name, offsets, times[name])) is not None:
                found[name] = offset
        return found


def _cut(archive: KnownArchive, log_start: int, history: PartitionHistory) -> KnownArchive:
    """Cut an archive at the log start. If 2.1.0 has stored no times, the log knows the greatest that was trimmed."""
    times = archive.times
    if times.max_ms == RangeTimes().max_ms and history.trimmed_timestamp:
        times = replace(times, max_ms=max(history.trimmed_timestamp, history.expired_timestamp))
    return replace(archive, end_offset=min(archive.end_offset, log_start), times=times)


def _omission(name: TopicPartition, archive: KnownArchive) -> ArchivedRecordsError:
    offsets = f"offsets {archive.start_offset} to {archive.end_offset - 1} of {name_partition(name)}"
    if archive.url:
        message = f"this read would omit {offsets}, which have moved to the archive at {archive.url}"
        hint = "To read the archives too, pass archives=True (--archives)."
    else:
        message = f"this read would omit {offsets}, for which the broker lists no archive"
        hint = "Apache Kafka forgets archives, so pass their locations: archives=[URL] (--archive URL)."
    return ArchivedRecordsError(message, hint=f"{hint} To read only the topic, pass archives=False (--no-archives).")


def _gap(name: TopicPartition, span: Span) -> OffsetOutOfRangeError:
    error = OffsetOutOfRangeError(f"{name_partition(name)}, offset {span.offsets.start}", oldest=span.offsets.stop)
    error.hint = (
        f"No archive has offsets {span.offsets.start} to {span.offsets.stop - 1}, because they were only trimmed"
    )
    return error


def _within(piece: Slice, offsets: range) -> Slice:
    own = narrow(piece, start_offset=offsets.start, end_offset=offsets.stop)
    return replace(own, first_row=piece.first_row) if own.start_offset == piece.start_offset else own


def _from(piece: Slice, offset: int) -> Slice:
    """Return the rest of a slice, whose size the log must estimate again."""
    return replace(_within(piece, range(offset, piece.end_offset)), size_bytes=0)
