"""The search's end of the points at which tasks wait."""

import itertools
import json
import socketserver
import threading
import traceback

from tests.simulation.spark.daemon import FAIL, Arrival


class Points(socketserver.ThreadingTCPServer):
    """Passes each arrival to the watcher of its run. A task can outlive its run, and then just continues.

    Attributes:
        watchers: a function for each run's number. It takes the `Arrival`, and returns whether the task must fail.
        errors: the tracebacks of watchers that have raised an error.
    """

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.watchers = {}
        self.errors = []
        self.run_numbers = itertools.count()
        self.port = self.server_address[1]
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self):
        self.shutdown()
        super().server_close()

    def handle_error(self, request, client_address):
        self.errors.append(traceback.format_exc())


class _Handler(socketserver.StreamRequestHandler):
    def handle(self):
        if line := self.rfile.readline():  # It is empty if the task was killed.
            arrival = Arrival(*json.loads(line))
            watcher = self.server.watchers.get(arrival.run)
            if watcher is not None and watcher(arrival):
                self.wfile.write(FAIL)
