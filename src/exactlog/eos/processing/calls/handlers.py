"""Turns the user's functions into one function of a record, which decodes the value if an annotation asks for that.

The value is decoded within each call. So a retry never sees what an earlier call has changed, and a value that does not
fit takes the path of any other failure: in a list, halving finds its record.
"""

import inspect
import re
from annotationlib import Format, ForwardRef
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from types import FunctionType, NoneType
from typing import Any, Final, evaluate_forward_ref, get_args, get_origin

from exactlog.core.codec.json_values import classes_in, is_object_class, json_decoder, reason_of_misfit
from exactlog.core.model.errors import ConfigError, DecodeError
from exactlog.core.schemas.framing import read_schema_key
from exactlog.eos.processing.batch import ProcessorTransaction
from exactlog.eos.processing.records import Record
from exactlog.eos.runtime.settings import selects

# ruff: noqa: ANN401  any annotation of the user

type Handler = Callable[[Any, ProcessorTransaction], object]

_MISFITS: Final = (ValueError, RecursionError)
_UNDECODED: Final = object()
_NAMES_MESSAGE: Final = re.compile(r"\b(Kafka|Confluent\w*)?Message\b")
_MESSAGE_HINT: Final = "To get the message instead, annotate the parameter as Message, or not at all."


class InvalidValueError(DecodeError):
    """A record's value does not fit the handler's annotation. No retry, later step or `wait_on` applies to it."""


def is_async(function: Callable[..., object]) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def combined(functions: Handler | Mapping[str, Handler], *, takes_lists: bool) -> Handler:
    """Return the function to call with a record, or with a list of one topic's records. Raises `ConfigError`."""
    if not isinstance(functions, Mapping):
        return _decoding(functions, takes_lists=takes_lists)
    handlers = {entry: _decoding(each, takes_lists=takes_lists) for entry, each in functions.items()}
    if len(handlers) == 1:
        return next(iter(handlers.values()))

    @cache
    def handler_of(topic: str) -> Handler:
        """A topic's own entry wins, and then the first pattern that matches."""
        for entry in (topic, *handlers):
            if entry in handlers and selects(entry, topic):
                return handlers[entry]
        raise InvalidValueError(f"the record in {topic} does not name its topic, so it has no handler")

    def by_topic(record: Any, transaction: ProcessorTransaction) -> object:
        return handler_of((record[0] if takes_lists else record).topic())(record, transaction)

    return inspect.markcoroutinefunction(by_topic) if all(map(is_async, handlers.values())) else by_topic


def _decoding(function: Handler, *, takes_lists: bool) -> Handler:
    """Return a function of messages, which is the user's own unless it takes values."""
    kind = _first_annotation(function)
    _check_plurality(kind, takes_lists=takes_lists)
    if takes_lists:
        kind = _item_of(kind)
    classes = _classes_of(kind)
    if not any(map(_is_value_class, classes)):
        return function
    name = " | ".join(getattr(each, "__name__", str(each)) for each in classes)
    try:
        decode = json_decoder(kind)
    except (TypeError, NameError) as error:
        hint = "Give each topic its own function, or tag the classes." if classes[1:] else "Correct the class."
        raise ConfigError(f"cannot decode JSON into {name}: {error}", hint=f"{hint} {_MESSAGE_HINT}") from error

    value_of = partial(_decode_slowly, decode, name)

    def with_value(record: Record, transaction: ProcessorTransaction) -> object:
        try:
            value = decode(record.value() or b"")
        except _MISFITS:
            value = _UNDECODED
        return function(value_of(record.value()) if value is _UNDECODED else value, transaction)

    def with_values(records: list[Record], transaction: ProcessorTransaction) -> object:
        try:
            values = [decode(each.value() or b"") for each in records]
        except _MISFITS:
            values = []
        return function(values or [value_of(each.value()) for each in records], transaction)

    handler: Handler = with_values if takes_lists else with_value
    return inspect.markcoroutinefunction(handler) if is_async(function) else handler


def _classes_of(kind: Any) -> list[Any]:
    return [get_origin(each) or each for each in classes_in(kind) if each not in (None, NoneType)]


def _item_of(kind: Any) -> Any:
    return next(iter(get_args(classes_in(kind)[0])), None)


def _check_plurality(kind: Any, *, takes_lists: bool) -> None:
    """Reject a function that is meant for the other argument. It would get messages, and fail on every record."""
    classes = _classes_of(kind)
    if takes_lists and any(map(_is_value_class, classes)):
        raise ConfigError(
            "handle_batch= passes a list, but the function's annotation is that of one value",
            hint="Pass the function as handle=, or annotate its parameter as a list, such as list[Order].",
        )
    if not takes_lists and classes in ([list], [Sequence]) and any(map(_is_value_class, _classes_of(_item_of(kind)))):
        raise ConfigError(
            "handle= passes one record, but the function's annotation is a list",
            hint=f"Pass the function as handle_batch=. A value that is a JSON array is not decoded. {_MESSAGE_HINT}",
        )


def _decode_slowly(decode: Callable[[bytes], object], name: str, content: bytes | None) -> object:
    """Also take a tombstone, and JSON after a schema's id. No JSON begins as an id does. Raises `InvalidValueError`."""
    start = frame[1] if content and (frame := read_schema_key(content)) else 0
    try:
        return decode(b"null" if content is None else content[start:])
    except _MISFITS as error:
        if content is None:
            reason = f"the record has no value; annotate the parameter as `{name} | None` to get tombstones"
            raise InvalidValueError(reason) from None
        raise InvalidValueError(f"the value is not a valid {name}: {reason_of_misfit(error)}") from None


def _is_value_class(kind: object) -> bool:
    """A class with the method `value` stands for a message, as a test's fake does."""
    return isinstance(kind, type) and is_object_class(kind) and not inspect.isfunction(getattr(kind, "value", None))


def _names_parameters(decorator: Any) -> bool:
    """Look at the type, because a tracing agent's proxy poses as the function that it wraps."""
    if type(decorator) is FunctionType:
        return decorator.__code__.co_argcount > 0
    return inspect.isfunction(call := type(decorator).__call__) and call.__code__.co_argcount > 1


def _first_annotation(function: Any) -> Any:
    """Return the type of a handler's first parameter, or None.

    A decorator that names its parameters may decode the message itself, although `functools.wraps` has given it the
    annotations of another function. So only a decorator with `*args` is looked through. Even that one may add its own
    arguments at the front, which shows if a parameter in the middle takes the message.
    """
    code = function
    while isinstance(code, partial) or inspect.ismethod(code) or hasattr(code, "__wrapped__"):
        if isinstance(code, partial) or inspect.ismethod(code):
            code = code.func if isinstance(code, partial) else code.__func__
        elif _names_parameters(code):
            return None
        else:
            code = code.__wrapped__
    try:
        [first, *others] = inspect.signature(function, annotation_format=Format.STRING).parameters.values()
    except ValueError:  # a compiled function may have no signature
        return None
    if first.annotation is first.empty or any(_NAMES_MESSAGE.search(str(each.annotation)) for each in others[:-1]):
        return None
    variables = getattr(code if inspect.isfunction(code) else type(code).__call__, "__globals__", {})
    try:
        declared = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters[first.name].annotation
        reference = ForwardRef(declared if isinstance(declared, str) else "declared")
        return evaluate_forward_ref(reference, globals=variables, locals={"declared": declared})
    except Exception as error:  # an annotation can be any expression
        if _NAMES_MESSAGE.search(first.annotation):
            return None
        raise ConfigError(
            f"cannot resolve the annotation `{first.name}: {first.annotation}` of a handler: {error}",
            hint=f"Import or define the class before you create the Processor, outside TYPE_CHECKING. {_MESSAGE_HINT}",
        ) from error
