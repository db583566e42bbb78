"""A test authorizer with a deny list, and a broker that uses it."""

from exactlog.node.node import Node
from exactlog.testing import Broker

ANYTHING = "*"


class DenyingAuthorizer:
    """Allows everything except what matches a rule (operation, resource type, name or `ANYTHING`).

    Attributes:
        rules: the deny rules, which may be changed at any time.
        asked: (requester, operation, resource type, name) for each check since the last reset.
    """

    def __init__(self):
        self.rules = set()
        self.asked = []

    def is_allowed(self, requester, operation, resource_type, name):
        self.asked.append((requester, operation, resource_type, name))
        return not {(operation, resource_type, name), (operation, resource_type, ANYTHING)} & self.rules

    def deny(self, operation, resource_type, name=ANYTHING):
        self.rules.add((operation, resource_type, name))

    def allow_everything(self):
        self.rules = set()
        self.asked = []


def broker_with(authorizer, **config):
    """Return an in-memory broker that uses the authorizer."""
    return Broker(
        config={"in.memory": True, **config},
        make_node=lambda settings, clock, **others: Node(settings, clock=clock, authorizer=authorizer, **others),
    )
