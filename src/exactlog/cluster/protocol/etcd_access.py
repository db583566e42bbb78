"""A running member's reads and writes of the cluster state, and what they show about etcd."""

import logging
from collections.abc import Callable
from typing import Final

from exactlog.cluster.errors import LOST_STATE_HINT, EtcdUnavailableError
from exactlog.cluster.protocol.state_store import StateStore, StoredState
from exactlog.core.cluster.cluster_state_format import ClusterState
from exactlog.storage.rate_limited_log import RateLimitedLog
from exactlog.storage.runtime import SYSTEM, Runtime

_logger = logging.getLogger(__name__)

_WARNING_INTERVAL_S: Final = 30.0
_FUTURE_REVISIONS: Final = 2**48


class EtcdAccess:
    """Wraps a store. A failure is logged and remembered instead of raised."""

    def __init__(self, store: StateStore, runtime: Runtime = SYSTEM) -> None:
        self._store = store
        self._problems: dict[str, str] = {}
        self._warnings = RateLimitedLog(
            _logger, logging.WARNING, now_s=runtime.monotonic, interval_s=_WARNING_INTERVAL_S
        )

    @property
    def problem(self) -> str | None:
        """Why etcd cannot be read or written, or None if the last attempts worked."""
        return self._problems.get("read") or self._problems.get("write")

    def read(self) -> StoredState | None:
        """Return the cluster state, or None after a failure."""

        def read() -> StoredState:
            stored = self._store.read()
            if stored is None:
                raise EtcdUnavailableError(
                    f"etcd has lost the state of cluster {self._store.name!r}", hint=LOST_STATE_HINT
                )
            return stored

        return self._attempt("read", read)

    def write(self, revision: int, cluster: ClusterState) -> StoredState | None:
        """Try a compare-and-set. Return None if another write came first, or if the outcome is unknown."""
        return self._attempt("write", lambda: self._store.compare_and_set(revision, cluster))

    def probe(self, stored: StoredState) -> None:
        """Find out whether etcd accepts writes, with one whose condition never holds. A full etcd serves reads."""
        self.write(stored.revision + _FUTURE_REVISIONS, stored.cluster)

    def _attempt[T](self, kind: str, call: Callable[[], T]) -> T | None:
        try:
            result = call()
        except EtcdUnavailableError as error:
            self._problems[kind] = str(error)
            self._warnings.log("outage", f"no failover or change of the in-sync set is possible: {error}. {error.hint}")
            return None
        if self._problems.pop(kind, None) is not None and self.problem is None:
            self._warnings.forget("outage")
            _logger.warning("etcd is available again")
        return result
