"""Reads blocks of files from other members, and serves such reads."""

import logging
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from exactlog.cluster.disk.checked_filesystem import Blocks, CheckedFilesystem
from exactlog.cluster.protocol.link import Link, LinkError
from exactlog.core.cluster.cluster_state_format import ClusterState, MemberEntry
from exactlog.core.cluster.link_format import BlockRequest, BlockResponse
from exactlog.storage.runtime import Runtime

_logger = logging.getLogger(__name__)

RANGES_MAX: Final = 256
_RESPONSE_BYTES_MAX: Final = 256 * 1024 * 1024
_BULK_TIMEOUTS: Final = 5
_UNREACHABLE_S: Final = 2.0  # how long to skip a member after a failed link
_ATTEMPTS: Final = 4
_RETRY_S: Final = 0.06  # a follower applies an entry at most this long after the leader, unless it is slow


class PeerBlocks:
    """The reading side. Any thread may use it, and its methods block.

    Args:
        cluster: returns the newest cluster state.
        timeout_s: how long a client may be kept waiting for one member.
    """

    def __init__(
        self,
        directory_id: str,
        cluster: Callable[[], ClusterState],
        open_link: Callable[[MemberEntry], Link],
        runtime: Runtime,
        *,
        timeout_s: float,
    ) -> None:
        self._directory_id = directory_id
        self._cluster = cluster
        self._open_link = open_link
        self._runtime = runtime
        self._timeout_s = timeout_s
        self._skipped_until: dict[str, float] = {}

    def read(self, wanted: Sequence[Blocks], *, is_urgent: bool = False) -> list[bytes | None]:
        """Return the bytes of each range, or None if no reachable member has bytes with its checksums."""
        found: list[bytes | None] = [None] * len(wanted)
        cluster, timeout_s = self._cluster(), self._timeout_s * (1 if is_urgent else _BULK_TIMEOUTS)
        for peer in self._peers(cluster):
            missing = [index for index, content in enumerate(found) if content is None]
            if not missing:
                break
            contents = self._request(peer, cluster.history, [wanted[index] for index in missing], timeout_s)
            for index, content in zip(missing, contents, strict=False):
                if wanted[index].matches(content):
                    found[index] = content
        return found

    def read_now(self, blocks: Blocks) -> bytes | None:
        """Read one range for a client that waits. The other members get a moment to apply the newest entry."""
        for _ in range(_ATTEMPTS):
            (content,) = self.read([blocks], is_urgent=True)
            if content is not None or not self._peers(self._cluster()):
                return content
            self._runtime.sleep(_RETRY_S)
        return None

    def _peers(self, cluster: ClusterState) -> list[MemberEntry]:
        """Return the members to try: the in-sync followers first, to spare the leader."""
        now = self._runtime.monotonic()
        others = [each for each in cluster.members if each.directory_id != self._directory_id]
        others.sort(key=lambda each: (each.directory_id not in cluster.in_sync, each.directory_id == cluster.leader))
        return [each for each in others if now >= self._skipped_until.get(each.directory_id, now)]

    def _request(self, peer: MemberEntry, history: str, wanted: Sequence[Blocks], timeout_s: float) -> list[bytes]:
        ranges = [(blocks.path, blocks.start, blocks.stop - blocks.start) for blocks in wanted]
        try:
            with closing(self._open_link(peer)) as link:
                link.set_timeout(timeout_s)
                link.send(BlockRequest(history, ranges))
                return link.expect(BlockResponse, bytes_max=2 * _RESPONSE_BYTES_MAX).contents
        except LinkError as error:
            _logger.debug("cannot read blocks from node %d: %s", peer.node_id, error)
            self._skipped_until[peer.directory_id] = self._runtime.monotonic() + _UNREACHABLE_S
            return []


def serve_blocks(files: CheckedFilesystem, link: Link, request: BlockRequest) -> None:
    """Respond with the bytes on this member's disk. The other member checks them."""
    contents, room = [], _RESPONSE_BYTES_MAX
    for path, position, size in request.ranges[:RANGES_MAX]:
        listed = files.manifest.files.get(path)  # so no other file can be read
        is_valid = listed is not None and 0 <= size <= room and 0 <= position <= listed.checksums.size
        try:
            contents.append(files.read_on_disk(path, size, position) if is_valid else b"")
        except OSError as error:
            raise LinkError(f"cannot read {path}: {error}") from error
        room -= len(contents[-1])
    link.send(BlockResponse(contents))
