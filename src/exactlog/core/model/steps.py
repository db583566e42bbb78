"""Long work as a generator of steps, so that the caller decides where and when each step runs.

The generator yields None where it can be paused. It yields a function that should run in a thread, because it takes
long and releases the GIL. It then receives that function's result or exception.
"""

from collections.abc import Callable, Generator
from typing import Any

type Steps[T] = Generator[Callable[[], Any] | None, Any, T]


def run_steps[T](steps: Steps[T]) -> T:
    """Run all steps in the calling thread, without pauses."""
    try:
        step = next(steps)
        while True:
            try:
                result = None if step is None else step()
            except Exception as error:  # noqa: BLE001  the generator handles it or raises it again
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as finished:
        value: T = finished.value
        return value
