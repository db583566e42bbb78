"""A fake commit scheduler whose group commits a test starts and finishes."""


class RoundsByHand:
    """The part of `CommitScheduler` that a shard runner needs, over a `DataDirectory`."""

    def __init__(self, directory):
        self.directory = directory
        self.gathering = []

    def before_next_round(self, gather):
        self.gathering.append(gather)

    with_next_round = before_next_round

    def mark_incomplete(self):
        """Do nothing, because these group commits have only one partition."""

    def expedite_deferred(self):
        """Do nothing, because the test starts the group commits."""

    def take(self):
        """Run the gather callbacks and return the writes of the next group commit."""
        gathering, self.gathering = self.gathering, []
        for gather in gathering:
            gather()
        return self.directory.take_round()

    def run(self):
        """Run one group commit and return the number of partitions written."""
        taken = self.take()
        self.finish(taken)
        return len(taken)

    def finish(self, taken, outcomes=None):
        self.directory.complete_round(taken, outcomes or self.directory.engine.commit([write for _, write in taken]))
