"""A program that writes 1 and 2 through a blocking handle, and ends in one of the usual ways during the second write.

python -m tests.contract.interruptions.ending_program ENDING HANDLE ADDRESS FOLDER NAME
"""

import atexit
import faulthandler
import signal
import sys
import threading
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path

from exactlog.errors import OutcomeUnknownError
from tests.contract.interruptions.blocking_handles import HANDLES
from tests.contract.interruptions.signal_points import Signal

STATUS = 3
POINT = 5
"""Every write has this many points. `test_signals.py` tries the others."""


def exit_in_callback(row):
    row.callback = lambda: sys.exit(STATUS)
    try:
        row.write(2)
    finally:
        row.close()


def close_in_callback(row):
    def close():
        row.close()
        print("closed")

    row.callback = close
    with suppress(*row.closed_errors, CancelledError, OutcomeUnknownError):
        row.write(2)


def close_and_exit_in_signal_handler(row):
    def shut_down(*_):
        row.close()
        sys.exit(STATUS)

    signal.signal(signal.SIGTERM, shut_down)
    sigterm = Signal(lambda: signal.raise_signal(signal.SIGTERM), lambda number, _: number == POINT)
    raise sigterm.during(lambda: row.write(2))


def thread_after_main(row):
    def work():
        threading.main_thread().join()
        try:
            row.write(2)
        except (*row.closed_errors, RuntimeError) as error:
            print(error)
        row.close()

    threading.Thread(target=work).start()


def close_at_exit(row):
    atexit.register(row.close)
    row.write(2)


def main(ending, handle, address, folder, name):
    faulthandler.dump_traceback_later(120, exit=True)
    row = HANDLES[handle](address, Path(folder), name)
    row.open()
    row.write(1)
    globals()[ending](row)


if __name__ == "__main__":
    main(*sys.argv[1:])
