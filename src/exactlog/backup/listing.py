"""Lists the cuts of a backup, or the parts of an archive."""

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.location import Location, open_store
from exactlog.backup.reader import BackupReader, CutSummary
from exactlog.client.arguments import check_integer
from exactlog.core.backup.backup_format import Manifest


def list_cuts(location: Location, *, limit: int | None = None) -> list[CutSummary]:
    """Return the cuts of a backup, or the parts of an archive, oldest first. `limit` restricts them to the newest ones.

    Raises:
        NotFoundError: the location holds no backup.
        DamageError: a manifest is corrupt.
    """
    if limit is not None:
        check_integer("limit", limit)
    store = open_store(location)
    newest_first: Iterator[Manifest]
    if (archive := ArchiveLocation(store)).exists:
        newest_first = (replace(archive.open(part)[1], number=part.number) for part in archive.choose()[::-1])
    else:
        reader = BackupReader(store)
        newest_first = reader.manifests(reader.require_span()[::-1])
    return [CutSummary.of(manifest) for manifest in islice(newest_first, limit)][::-1]
