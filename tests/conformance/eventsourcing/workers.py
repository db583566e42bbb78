"""Recorders that share a topic but nothing else, as those of separate worker processes do."""

from uuid import uuid4

from eventsourcing.persistence import InfrastructureFactory, StoredEvent

from tests.conformance.eventsourcing.backend_mixins import MODULE


class Workers:
    """Creates the recorders of one application, and closes them at the end of its block."""

    def __init__(self, bootstrap_servers):
        self.topic = f"application-{uuid4()}"
        self.env = {
            "PERSISTENCE_MODULE": MODULE,
            "EXACTLOG_URL": f"kafka://{bootstrap_servers}",
            "EXACTLOG_TOPIC": self.topic,
        }
        self._factories = []

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        for factory in self._factories:
            factory.close()

    def new(self, **env):
        """Return a recorder with its own connections and caches, which a different client id ensures."""
        own = {"EXACTLOG_CLIENT_CLIENT_ID": f"worker-{len(self._factories)}", "EXACTLOG_REPLICATE": "n"}
        self._factories.append(InfrastructureFactory.construct(self.env | own | env))
        return self._factories[-1].application_recorder()

    def assert_recorded(self, saved):
        """Check that a new worker reads exactly these events, given by their notification ids."""
        recorder = self.new()
        assert sorted(saved) == list(range(1, len(saved) + 1))
        found = recorder.select_notifications(1, len(saved) + 1)
        assert {each.id: event(each.originator_id, each.originator_version, each.state) for each in found} == saved
        for name in {each.originator_id for each in saved.values()}:
            assert recorder.select_events(name) == [
                each for _, each in sorted(saved.items()) if each.originator_id == name
            ]


def event(name, version, state=None):
    return StoredEvent(name, version, "happened", state or f"{name}{version}".encode())


def save(recorder, *events):
    """Record events, and return them by their notification ids."""
    return dict(zip(recorder.insert_events(events), events, strict=True))
