"""The errors of a cluster."""

from typing import Final

from exactlog.core.model.errors import ExactlogError, UnavailableError
from exactlog.storage.fs.atomic_write import SyncFailedError

LOST_STATE_HINT: Final = (
    "If etcd has lost its data, keep the members' directories: stop the members, and run `exactlog cluster "
    "force-leader` on the last leader's. See docs/cluster-recovery.md."
)


class EtcdUnavailableError(UnavailableError):
    """No etcd endpoint gave a usable response. A write that fails this way may still be applied later."""


class EtcdLoginError(EtcdUnavailableError):
    """etcd's access control rejected the user, or a request without one."""

    code = "not-allowed"
    retryable = False


class MemberStoppedError(ExactlogError):
    """A member stopped itself, because it cannot safely continue."""

    code = "node-stopped"


class DeposedError(SyncFailedError):
    """This member is no longer the leader. Whether its last entry commits is unknown, so no client may be answered."""
