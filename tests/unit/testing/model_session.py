"""A connection to the model broker."""

from contextlib import suppress


class ModelSession:
    """A session that executes a call when it is sent or when its response is read. A dropped call may never run."""

    def __init__(self, broker):
        self.broker = broker
        self.call = None
        self.response = None
        self.life = broker.life
        self.is_dropped = False

    def start(self, call):
        self.call, self.response, self.is_dropped = call, None, False
        self.life = self.broker.life
        if self.broker.chance.random() < 0.5:
            self.response = self.broker.carry_out(call)
            self.call = None

    def finish(self):
        if self.is_dropped or self.life != self.broker.life:
            return None
        if self.call is not None:
            self.response = self.broker.carry_out(self.call)
        return self.response

    def drop(self):
        if self.call is not None and self.life == self.broker.life and self.broker.chance.random() < 0.5:
            with suppress(KeyError):
                self.broker.carry_out(self.call)
        self.call, self.is_dropped = None, True
