"""The error codes of the registry's API. The first three digits of a code are its HTTP status."""

from enum import IntEnum


class Code(IntEnum):
    """An `error_code`, with Confluent's numbering."""

    SUBJECT_NOT_FOUND = 40401
    VERSION_NOT_FOUND = 40402
    SCHEMA_NOT_FOUND = 40403
    SUBJECT_SOFT_DELETED = 40404
    SUBJECT_NOT_SOFT_DELETED = 40405
    VERSION_SOFT_DELETED = 40406
    VERSION_NOT_SOFT_DELETED = 40407
    NO_SUBJECT_LEVEL = 40408
    NO_SUBJECT_MODE = 40409
    INCOMPATIBLE = 40901
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_LEVEL = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    STILL_REFERENCED = 42206
    ID_DIFFERS = 42207
    INVALID_SUBJECT = 42208
    TOO_LARGE = 42209
    STORE_FAILED = 50001
    TIMED_OUT = 50002
    FORWARDING_FAILED = 50003
    NO_LEADER = 50004


class RejectedError(Exception):
    """The registry rejects a request. The HTTP layer turns this into a response, so it never reaches a program."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code


def invalid_schema(reason: str) -> RejectedError:
    return RejectedError(Code.INVALID_SCHEMA, f"Invalid schema: {reason}")


def too_large(reason: str) -> RejectedError:
    return RejectedError(Code.TOO_LARGE, f"The schema exceeds a limit: {reason}")
