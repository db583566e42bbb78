"""Turns byte strings into extents of data objects. Small ones share an object, so that a cut needs few requests."""

import secrets
from collections.abc import Callable, Container

import crc32c

from exactlog.backup.object_store import ObjectStore
from exactlog.core.backup.backup_format import DATA, Extent, print_data_name
from exactlog.core.backup.planning import LARGE_EXTENT_BYTES


class Uploader:
    """Uploads the data objects of one writer.

    An extent that `add` has returned is stored once `flush` succeeds. After a failure the same bytes are sent again
    under the same name, so a failed cut loses none of its work and leaves no garbage.

    Attributes:
        writer: a random id, which keeps the names of two writers apart.
        number: the number of the cut that is being written.
        added_bytes: the size of all extents so far.
        done_bytes: the part of them that has been stored or discarded.

    Args:
        before_request: raises to cancel the upload.
        writer: the id of an earlier writer, whose bytes this one adds again in the same order.
        existing: the objects that the earlier writer has stored, which are not sent again.
    """

    def __init__(
        self,
        store: ObjectStore,
        *,
        before_request: Callable[[], None] = lambda: None,
        writer: str | None = None,
        existing: Container[str] = (),
    ) -> None:
        self.writer = writer or secrets.token_hex(8)
        self._existing = existing
        self.number = 1
        self.added_bytes = 0
        self.done_bytes = 0
        self._store = store
        self._before_request = before_request
        self._index = 0
        self._shared_name: str | None = None
        self._shared = bytearray()
        self._unsent: list[tuple[str, bytes]] = []

    def add(self, content: bytes) -> Extent:
        """Queue bytes for upload, after sending the objects that are full."""
        self._send()
        if len(content) >= LARGE_EXTENT_BYTES:
            name, position = self._new_name(), 0
            self._unsent.append((name, content))
        else:
            name = self._shared_name = self._shared_name or self._new_name()
            position = len(self._shared)
            self._shared += content
            if len(self._shared) >= LARGE_EXTENT_BYTES:
                self._close_shared()
        self.added_bytes += len(content)
        return Extent(name, position, len(content), crc32c.crc32c(content))

    def flush(self) -> None:
        """Store everything that was added."""
        self._close_shared()
        self._send()

    def discard(self) -> None:
        """Drop what was not sent. The caller must forget all extents that no manifest refers to."""
        self._close_shared()
        self._unsent.clear()
        self.done_bytes = self.added_bytes

    def _close_shared(self) -> None:
        if self._shared_name is not None:
            self._unsent.append((self._shared_name, bytes(self._shared)))
            self._shared_name, self._shared = None, bytearray()

    def _send(self) -> None:
        while self._unsent:
            self._before_request()
            name, content = self._unsent[0]
            if name not in self._existing:
                self._store.create(f"{DATA}/{name}", content)  # if the name is taken, an earlier attempt has succeeded
            del self._unsent[0]
            self.done_bytes += len(content)

    def _new_name(self) -> str:
        self._index += 1
        return print_data_name(self.number, self.writer, self._index)
