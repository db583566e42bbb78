"""Deletes old cuts, and the objects that only they refer to. An object's age never decides.

Cuts share objects, so the newest cut may need an object from the first day. Reading every kept manifest would be slow.
But a cut refers only to its own uploads and to the objects of the cut before it. An object that was uploaded up to the
oldest kept cut, and that this cut does not use, is therefore used by no later one.

Objects with a higher cut number are never deleted, even if no manifest refers to them. A writer stores its objects
before its manifest, so they may belong to an upload that is still running.
"""

from exactlog.backup.object_store import PAGE, ObjectStore
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import CUTS, DATA, Manifest, print_cut_name
from exactlog.core.backup.planning import find_unneeded

_DELETED_PER_REQUEST = 500


def prune(reader: BackupReader, *, before_ms: int, behind: Manifest | None = None) -> None:
    """Keep the cut that a restore to `before_ms` would use and all newer ones, and delete the rest.

    Manifests are deleted before data, so a crash leaves no cut without its objects.

    Args:
        behind: the newest cut, if the clock is behind its time.

    Raises:
        DamageError: a cut that is kept cannot be read, so its objects are unknown. Nothing was deleted.
    """
    numbers, is_complete = reader.page()
    found = reader.find_by_clock(behind, before_ms, oldest=numbers[0]) if behind and numbers else None
    if found is not None:
        before_ms = found.time_ms
    while not is_complete and reader.manifest(numbers[-1]).time_ms <= before_ms:
        following, is_complete = reader.page(numbers[-1])
        numbers += following
    first_kept = max(0, reader.count_until(numbers, before_ms) - 1)
    # The second cut needs nothing that the first lacks, unless a stalled writer put the first into a pruned gap.
    oldest = [reader.manifest(number) for number in numbers[first_kept : first_kept + 2]]
    if not oldest:
        return
    needed = {extent.object for manifest in oldest for extent in reader.extents(manifest)}
    uploaded = _list_data_until(reader.store, oldest[0].number)
    unneeded = find_unneeded(uploaded, oldest_kept=oldest[0].number, needed=needed)
    manifests = [f"{CUTS}/{print_cut_name(number)}" for number in numbers[:first_kept]]
    for names in (manifests, [f"{DATA}/{name}" for name in unneeded]):
        for start in range(0, len(names), _DELETED_PER_REQUEST):
            reader.store.delete(names[start : start + _DELETED_PER_REQUEST])


def _list_data_until(store: ObjectStore, number: int) -> list[str]:
    """List at least the objects that were uploaded up to this cut. Their names sort by cut."""
    names: list[str] = []
    while True:
        limit = max(PAGE, len(names))  # It grows, because each call reads all names of a directory.
        page = store.sizes(DATA, max(names, default=""), limit)
        names += page
        if len(page) < limit or max(page) > print_cut_name(number + 1):
            return names
