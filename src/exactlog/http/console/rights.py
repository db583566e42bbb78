"""Tells the templates which links and actions would work for the user. The handlers check the permissions again."""

from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.schemas.subjects import guarding_topic
from exactlog.http.caller import Caller


class Rights:
    """Each method takes the name of an `Operation`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    def cluster(self, operation: str) -> bool:
        return self._caller.allows(Operation[operation], ResourceType.CLUSTER, CLUSTER_NAME)

    def topic(self, operation: str, name: str) -> bool:
        return self._caller.allows(Operation[operation], ResourceType.TOPIC, name)

    def subject(self, operation: str, name: str) -> bool:
        return self.topic(operation, guarding_topic(name))

    def transaction(self, operation: str, name: str) -> bool:
        return self._caller.allows(Operation[operation], ResourceType.TRANSACTIONAL_ID, name)

    def some_topic(self, operation: str) -> bool:
        """Return whether some topic name allows the operation. Only stored ACLs can rule that out."""
        acls = self._caller.services.access.authorizer
        return acls is None or acls.allows_any(self._caller.requester(), Operation[operation], ResourceType.TOPIC)
