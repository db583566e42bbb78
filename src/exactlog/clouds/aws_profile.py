"""The AWS profile of this process. It is shared, because each new botocore session would log in again."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from os import environ
from pathlib import Path
from threading import Lock
from typing import Any, Final

from exactlog.core.model.errors import ConfigError
from exactlog.extras import install_hint
from exactlog.secret_text import clean_logs_of, safe_cause, without_secrets

_FILES: Final = {"AWS_CONFIG_FILE": "~/.aws/config", "AWS_SHARED_CREDENTIALS_FILE": "~/.aws/credentials"}
_REMAINING_S_MIN: Final = 600
"""botocore renews keys at every use in their last 15 minutes. Keys that never had more are kept until this is left."""


class AwsProfile:
    """A profile, which is read again when its files change. Creating and using it raises `ConfigError`."""

    def __init__(self) -> None:
        self._files = [Path(environ.get(name) or default).expanduser() for name, default in _FILES.items()]
        self._lock = Lock()
        self._stamps: list[tuple[int, int]] | None = None
        self._settings: Mapping[str, str] = {}
        self._credentials: Any = None
        self._short_keys: Any = None

    @property
    def has_keys(self) -> bool:
        return self._credentials is not None

    def settings(self) -> Mapping[str, str]:
        with self._current():
            return self._settings

    def current_keys(self) -> tuple[str, str, str | None]:
        """Return the key's id, its secret and its token. Temporary ones are renewed 10 to 15 minutes early."""
        with self._current():
            keys = self._short_keys
            if keys is None or self._credentials.refresh_needed(_REMAINING_S_MIN):
                keys = self._credentials.get_frozen_credentials()
                is_short = hasattr(self._credentials, "refresh_needed") and self._credentials.refresh_needed()
                self._short_keys = keys if is_short else None
            return keys.access_key, keys.secret_key, keys.token

    @contextmanager
    def _current(self) -> Iterator[None]:
        try:
            with self._lock:
                stamps = [(file.stat().st_mtime_ns, file.stat().st_size) for file in self._files if file.is_file()]
                if stamps != self._stamps:
                    self._read()
                    self._stamps = stamps
                yield
        except ModuleNotFoundError as error:
            raise ConfigError("an AWS profile needs the package botocore", hint=install_hint("backup")) from error
        except Exception as error:  # noqa: BLE001  botocore's errors have no common base
            reason = without_secrets(str(error))
            failure = ConfigError(f"cannot use the AWS profile: {reason}", hint="Check AWS_PROFILE and ~/.aws.")
            failure.retryable = type(error).__name__ != "ProfileNotFound"  # The issuer of the keys may be down.
            raise failure from safe_cause(error)

    def _read(self) -> None:
        from botocore.session import Session  # noqa: PLC0415  optional, and slow to import

        clean_logs_of("botocore.credentials", "botocore.endpoint", "botocore.parsers", "botocore.auth")
        session = Session()
        for provider in ("container-role", "iam-role"):
            session.get_component("credential_provider").remove(provider)
        profile = session.get_scoped_config()
        services = session.full_config.get("services", {}).get(profile.get("services"), {})
        self._settings = profile | services.get("s3", {})
        self._credentials = session.get_credentials() or self._credentials  # A program may be rewriting the file.
        self._short_keys = None


def aws_profile() -> AwsProfile:
    """Return the profile that the environment selects."""
    return _profile_of(frozenset((name, environ[name]) for name in environ if name.startswith(("AWS_", "HOME"))))


def forget_aws_profile() -> None:
    """Make the next settings log in again, because keys can be revoked before they expire."""
    _profile_of.cache_clear()


@lru_cache(maxsize=1)
def _profile_of(_variables: frozenset[tuple[str, str]]) -> AwsProfile:
    return AwsProfile()
