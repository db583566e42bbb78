"""`exactlog run`: runs the processors and relays of a Python module."""

import logging
import sys
from concurrent.futures import wait
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Final

import click

from exactlog.cli.client import broker_url, client_properties
from exactlog.cli.errors import InvalidUsageError, ProgramError
from exactlog.cli.settings import Command, Settings
from exactlog.core.model.errors import ExactlogError
from exactlog.eos import Processor, Relay
from exactlog.eos.runtime.sigterm import stopping_on_ctrl_c, stopping_on_sigterm
from exactlog.eos.service import Service, Worker
from exactlog.monitoring import serve_metrics

_logger = logging.getLogger("exactlog.eos")

_SIGNAL_CHECK_S: Final = 0.1  # a signal that reaches another thread does not end the main thread's wait


@click.command(cls=Command)
@click.argument("target", metavar="MODULE[:NAME]")
@click.option("--no-follow", is_flag=True, help="Exit once the workers have handled their input and each other's.")
@click.option("--metrics-address", metavar="[HOST:]PORT", help="Serve /metrics and /livez. Default host: 127.0.0.1.")
@click.pass_obj
def run(settings: Settings, /, *, target: str, no_follow: bool, metrics_address: str | None) -> None:
    """Run the processors and relays that a module's variables hold, until SIGTERM or Ctrl-C.

    NAME selects one variable, which holds a worker or a list of them. If a worker fails, the others stop too.

    A worker without an address of its own connects as any other command does. With -b, all of them do.
    """
    if not settings.quiet and not settings.verbose:
        logging.root.setLevel(logging.INFO)
    connection = {"bootstrap.servers": broker_url(settings), **client_properties(settings)}
    has_properties = settings.command_config is not None or bool(settings.assignments)

    def prepare(worker: Worker) -> AbstractContextManager[None]:
        is_redirected = settings.has_bootstrap or (has_properties and not worker._has_address)  # noqa: SLF001
        return worker._redirected(connection) if is_redirected else nullcontext()  # noqa: SLF001  not for users

    service = Service(_workers_of(target), follow=not no_follow, prepare=prepare)
    with (
        nullcontext() if metrics_address is None else serve_metrics(metrics_address, *service.workers),
        stopping_on_sigterm(service.stop, is_guest=False),
        stopping_on_ctrl_c(service.stop),
    ):
        outcome = service.start()
        while not outcome.done():
            wait([outcome], _SIGNAL_CHECK_S)
        if isinstance(error := outcome.result(), Exception) and not isinstance(error, ExactlogError):
            raise ProgramError(f"a worker has failed with {type(error).__name__}: {error}") from error
        if error is not None:
            raise error


def _workers_of(target: str) -> list[object]:
    module_name, _, name = target.partition(":")
    module = _imported(module_name.removesuffix(".py").removeprefix("./").replace("/", "."))
    found = {key: each for key, each in vars(module).items() if isinstance(each, Processor | Relay)}
    if name and hasattr(module, name):
        named = getattr(module, name)
        return list(named) if isinstance(named, list | tuple) else [named]
    if name or not found:
        hint = "Assign one to a variable at its top level, as in `billing = Processor(...)`."
        raise InvalidUsageError(
            f"the module {module.__name__} has no {f'variable {name}' if name else 'Processor or Relay'}",
            hint=f"Its workers are {', '.join(found)}." if found else hint,
        )
    return list(found.values())


def _imported(name: str) -> ModuleType:
    """Import a module as `python -m` would find it."""
    hint = "Run the command in the module's folder, and give a name such as `billing` or `shop.workers`."
    if not all(name.split(".")):
        raise InvalidUsageError(f"{name!r} is not the name of a module", hint=hint)
    sys.path.insert(0, str(Path.cwd()))
    try:
        return import_module(name)
    except ExactlogError:
        raise
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise InvalidUsageError(f"there is no module {name}", hint=hint) from None
        _logger.exception("The import of %s has failed.", name)
        raise ProgramError(f"cannot import {name}: {type(error).__name__}: {error}") from error
