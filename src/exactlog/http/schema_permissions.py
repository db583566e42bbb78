"""Applies the broker's ACLs to subjects. Each subject is protected like the topic that `guarding_topic` names."""

from collections.abc import Iterable

from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.schemas.schemas_format import Version
from exactlog.core.schemas.state import RegistryState, name_of
from exactlog.core.schemas.subjects import guarding_topic
from exactlog.http.caller import Caller


class Permissions:
    """The permissions of one client. The `require` methods raise a 403 problem."""

    def __init__(self, caller: Caller, state: RegistryState) -> None:
        self._caller = caller
        self._state = state

    def may_describe(self, subject: str) -> bool:
        return self._caller.services.allows_everything or self._caller.may_describe(guarding_topic(subject))

    def may_read(self, versions: Iterable[Version]) -> bool:
        """Return whether the client may see one of the versions, or a version that needs one to be decoded."""
        pending = list(versions)
        seen = set(map(name_of, pending))
        while pending:
            found = pending.pop()
            if self.may_describe(found.subject):
                return True
            referrers = [each for each in self._state.referrers(found) if name_of(each) not in seen]
            seen.update(map(name_of, referrers))
            pending += referrers
        return False

    def require(self, operation: Operation, subject: str | None) -> None:
        """Require an operation on a subject, or with None on the cluster."""
        if subject is None:
            self._caller.require(operation, ResourceType.CLUSTER, CLUSTER_NAME)
        else:
            self._caller.require(operation, ResourceType.TOPIC, guarding_topic(subject))

    def require_read(self, subject: str, versions: Iterable[Version]) -> None:
        """Require `may_read` for one of the versions, or else the right to know that `subject` lacks them."""
        if not self.may_read(versions):
            self.require(Operation.DESCRIBE, subject)
