"""Finds every archived part that an erasure must reach, and fails if one may exist that it cannot reach."""

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from exactlog.backup.archive_claim import forgetting_command
from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.errors import BackupConflictError
from exactlog.backup.location import open_store
from exactlog.backup.object_store import ObjectStore
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.model.errors import NotFoundError


class Part(NamedTuple):
    """A finished part. `location_id` identifies its location even after a move."""

    topic: str
    location: str
    location_id: str
    store: ObjectStore


def given_parts(url: str) -> list[Part]:
    """Return the parts of a location that the user has named."""
    if not (parts := _parts_at(url)):
        raise NotFoundError(f"{url} holds no archive", hint="Pass the location that `topic trim --archive` was given.")
    return parts


def known_parts(topic: str, known: Sequence[KnownArchive], given: Sequence[Part]) -> list[Part]:
    """Return the parts of the locations that the broker knows for a topic. One that has moved must be in `given`."""
    own = [each for each in given if each.topic == topic]
    found = {url: [each for each in _parts_at(url) if each.topic == topic] for url in {each.url for each in known}}
    for archive in known:
        ids = {each.location_id for each in (*found[archive.url], *own)}
        if archive.location_id:
            is_reached = archive.location_id in ids
        elif archive.offsets and not own:
            command = shlex.join(["exactlog", "topic", "archives", topic, "--add", archive.url])
            raise NotFoundError(
                f"topic {topic} has archives of exactlog 2.1.0, of which the broker knows only the last",
                hint=f"Run `{command}`, with another --add for each earlier archive, or pass each with --archive.",
            )
        else:  # The broker has no id for it, because its first part was never finished or 2.1.0 wrote it.
            is_reached = bool(own) or ArchiveLocation(open_store(archive.url)).exists
        if not is_reached:
            raise NotFoundError(
                f"topic {topic} has an archive at {archive.url}, but it is not there",
                hint="If it has moved, or has another path on this machine, pass its location with --archive. If you "
                f"have deleted it, run `{forgetting_command(topic, archive.url)}`.",
            )
    return [part for url in sorted(found) for part in found[url]]


def _parts_at(url: str) -> list[Part]:
    location = ArchiveLocation(open_store(url))
    parts = location.parts()
    if (plan := location.unfinished(parts)) is not None:
        raise BackupConflictError(
            f"cannot erase in {location.url}, because its last part of topic {plan.topic} is not finished",
            hint="Wait for the `topic trim --archive` that writes it, or repeat that command if it has failed.",
        )
    return [Part(each.plan.topic, location.url, parts[0].plan.writer, location.store_of(each.number)) for each in parts]
