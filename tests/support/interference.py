"""Forces a race in blocking code, by letting another actor run between two of its steps."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def before_next_call(
    owner: object, name: str, interfere: Callable[[], object], *, when: Callable[..., bool] = lambda *_: True
) -> Iterator[None]:
    """Call `interfere()` once, before the first call of a function whose positional arguments satisfy `when`."""
    function = getattr(owner, name)

    def interrupted(*arguments: object, **options: object) -> object:
        if when(*arguments):
            setattr(owner, name, function)
            interfere()
        return function(*arguments, **options)

    setattr(owner, name, interrupted)
    try:
        yield
        assert getattr(owner, name) is function, f"{name} was not called, so the race did not occur"
    finally:
        setattr(owner, name, function)
