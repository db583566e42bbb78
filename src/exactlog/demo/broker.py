"""The demo's broker process, which also times the kills.

A kill at a random time would rarely fall between a worker's write and its commit. The broker sees that moment exactly,
because it is when the commit request arrives. So the demo sends it a line such as `EndTxn 4711`. At the next request of
that kind, the broker kills process 4711 and drops the request, as if the process had died just before sending it.
"""

import json
import os
import signal
import sys

from exactlog.demo.child_program import follow_parent
from exactlog.testing import Broker


def main() -> None:
    data_dir, port, http_port = sys.argv[1:]
    broker = Broker(data_dir, int(port), {"http.port": int(http_port)}).start()

    def plan_kill(line: str) -> None:
        request_name, process_id = line.split()

        def kill(_request: object) -> bool:
            os.kill(int(process_id), signal.SIGKILL)
            return True

        broker.faults.drop(request_name, when=kill, times=1)
        _report(victim=int(process_id))

    _report(address=broker.bootstrap_servers, console=broker.http_url)
    follow_parent(plan_kill).join()


def _report(**fields: object) -> None:
    print(json.dumps(fields), flush=True)  # noqa: T201  the parent reads it


if __name__ == "__main__":
    main()
