"""Runs a test's processors and relays against its broker, for `Broker.run`."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any, Final

from exactlog.core.model.clock import Clock

if TYPE_CHECKING:
    from exactlog.eos.processing.processor import Processor
    from exactlog.eos.service import Service

# ruff: noqa: SLF001  these members of the workers are not for users

_STOP_TIMEOUT_S: Final = 15.0
"""In an outage, a stop takes a transaction's timeout. A blocked handler never lets its worker stop."""


def service_of(
    workers: Iterable[object], config: Mapping[str, Any], clock: Clock, complete: Callable[[Sequence[str]], bool]
) -> "Service":
    """Return a service for a test broker. `complete` gets a processor's topics, and says whether it created any."""
    from exactlog.eos.service import Service  # noqa: PLC0415  every pytest run imports this module

    def create_inputs(processors: Sequence[Processor]) -> bool:
        return sum(complete(each._job.options.topics) for each in processors) > 0

    return Service(
        workers, follow=False, prepare=lambda worker: worker._redirected(config, clock), create_inputs=create_inputs
    )


def finish(service: "Service", outcome: Future[BaseException | None], *, timeout_s: float) -> None:
    """Wait for a started service. Raise its error, or a `TimeoutError` that says what each worker waits for."""
    __tracebackhide__ = True
    try:
        if wait([outcome], timeout_s).not_done:
            lines = [f"the workers have not finished after {timeout_s:g} s, in round {service.round_count}"]
            lines += [each._describe_state() for each in service.workers]
            raise TimeoutError("\n  ".join(lines))
    finally:
        service.stop()
        wait([outcome], _STOP_TIMEOUT_S)
    if (error := outcome.result()) is not None:
        raise error
