"""Maps the offsets below a partition's log start to the parts of its archives, and opens one part at a time.

The broker knows each location's offsets and times, and a location's index those of each part. So a read opens only the
locations and the parts that it needs. Each part is cut to the offsets that the broker knows for its location, because a
restore can have given later offsets to other records.
"""

import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from exactlog.backup.archive_claim import forgetting_command
from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.errors import BackupUnavailableError
from exactlog.backup.location import open_store
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import ArchivePart, Manifest, RangeTimes
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.backup_source import PartSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import name_partition


class Span(NamedTuple):
    """Consecutive offsets below a log start.

    Attributes:
        url: their location, or None if no archive has them.
        part: their part, or None if the read does not need their times.
    """

    offsets: range
    url: str | None = None
    part: ArchivePart | None = None
    times: RangeTimes = RangeTimes()


class ArchiveParts:
    """The locations that one source has opened. It keeps the files of only one part, which bounds its memory."""

    def __init__(self, options: ReadOptions, columns: Collection[str]) -> None:
        self._options = options
        self._columns = columns
        self._locations: dict[str, tuple[ArchiveLocation, list[ArchivePart]]] = {}
        self._cuts: dict[tuple[str, int], tuple[BackupReader, Manifest]] = {}
        self._open: tuple[tuple[str, int], PartSource] | None = None

    def location(self, url: str) -> tuple[ArchiveLocation, list[ArchivePart]]:
        """Return a location and its parts. The list is empty if it holds no archive."""
        if url not in self._locations:
            location = ArchiveLocation(open_store(url))
            self._locations[url] = location, location.parts()
        return self._locations[url]

    def refresh(self) -> None:
        """Forget what was read, because a command has added a part or an erasure has replaced one."""
        self._locations.clear()
        self._cuts.clear()
        self._open = None

    def spans(
        self, name: TopicPartition, known: Sequence[KnownArchive], offsets: range, times: tuple[int | None, int | None]
    ) -> Iterator[Span]:
        """Divide offsets among the archives. A part with no record between the two times is left out of its span.

        Raises:
            NotFoundError: a location that is needed has moved, or is not registered.
        """
        parts: list[Span] = []
        rest = []
        for archive in known:
            if not (own := _shared(archive.offsets, offsets)):
                continue
            if archive.location_id and archive.times.overlaps(*times):
                parts += self._spans_in(name, archive, own, times)
            else:
                rest.append(archive)
        position = offsets.start
        for span in [*sorted(parts, key=lambda span: span.offsets.start), Span(range(offsets.stop, offsets.stop))]:
            yield from _without_parts(name, rest, range(position, span.offsets.start), times)
            if unread := range(max(position, span.offsets.start), span.offsets.stop):
                yield span._replace(offsets=unread)
            position = max(position, span.offsets.stop)

    @contextmanager
    def reading(self, name: TopicPartition, span: Span) -> Iterator[PartSource]:
        """Provide the source of a span's part."""
        assert span.url is not None and span.part is not None, "only a part can be read"  # noqa: PT018
        key = span.url, span.part.number
        with _naming(name, span.url, span.offsets):
            if key not in self._cuts:
                self._cuts[key] = self.location(span.url)[0].open(span.part)
            if self._open is None or self._open[0] != key:
                self._open = key, PartSource(self._options, self._columns, *self._cuts[key])
            yield self._open[1]

    def _spans_in(
        self, name: TopicPartition, archive: KnownArchive, offsets: range, times: tuple[int | None, int | None]
    ) -> Iterator[Span]:
        with _naming(name, archive.url, offsets):
            _, parts = self.location(archive.url)
        ranges = [(part, *each) for part in parts for each in part.ranges() if each[0].partition == name.partition]
        if not ranges or parts[0].plan.writer != archive.location_id or ranges[-1][1].end_offset < offsets.stop:
            raise NotFoundError(
                f"{_describe(name, offsets)} were archived in {archive.url}, but are not there",
                hint="If the archive has moved, or has another path on this machine, pass its location as archives= "
                f"(--archive). If you have deleted it, run `{forgetting_command(name.topic, archive.url)}`.",
            )
        for part, each, own_times in ranges:
            if shared := _shared(range(each.start_offset, each.end_offset), offsets):
                yield Span(shared, archive.url, part if own_times.overlaps(*times) else None, own_times)


def _without_parts(
    name: TopicPartition, unopened: Sequence[KnownArchive], offsets: range, times: tuple[int | None, int | None]
) -> Iterator[Span]:
    """Divide offsets that no opened location has into those of the other locations, and gaps."""
    while offsets:
        having = [each for each in unopened if offsets.start in each.offsets]
        archive = max(having, key=lambda each: bool(each.location_id), default=None)
        starts = [each.start_offset for each in unopened if each.start_offset > offsets.start]
        own = range(offsets.start, min([offsets.stop, *starts, *([archive.end_offset] if archive else [])]))
        if archive is not None and archive.times.overlaps(*times):
            command = shlex.join(["exactlog", "topic", "archives", name.topic, "--add", archive.url])
            raise NotFoundError(
                f"{_describe(name, own)} may be in archives of exactlog 2.1.0, which are not registered",
                hint=f"Run `{command}` once, with another --add for each earlier archive of the topic. If you have "
                "deleted them, use --forget instead.",
            )
        yield Span(own) if archive is None else Span(own, archive.url, None, archive.times)
        offsets = range(own.stop, offsets.stop)


@contextmanager
def _naming(name: TopicPartition, url: str, offsets: range) -> Iterator[None]:
    try:
        yield
    except BackupUnavailableError as error:
        raise BackupUnavailableError(
            f"cannot read {_describe(name, offsets)} from the archive at {url}: {error}", hint=error.hint
        ) from error


def _describe(name: TopicPartition, offsets: range) -> str:
    return f"offsets {offsets.start} to {offsets.stop - 1} of {name_partition(name)},"


def _shared(first: range, second: range) -> range:
    return range(max(first.start, second.start), min(first.stop, second.stop))
