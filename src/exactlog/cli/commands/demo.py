"""`exactlog demo`: runs the demo in a temporary folder, and offers ways to explore its result."""

import asyncio
import shlex
import shutil
import signal
import sys
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from exactlog.cli.errors import NotAvailableError
from exactlog.cli.formats.output import flush_output, is_terminal, write_text
from exactlog.cli.settings import Command
from exactlog.demo.scenario import ORDERS, DemoError, Scenario
from exactlog.demo.screen import Screen, bold
from exactlog.extras import install_hint, is_installed

_QUERY: Final = "SELECT order_id, count(*) AS invoices FROM loop_invoices GROUP BY 1 HAVING invoices > 1 ORDER BY 1"


@click.command(cls=Command)
@click.option("--once", is_flag=True, help="Print plain lines, and exit after the result. Default without a terminal.")
def demo(*, once: bool) -> None:
    """Watch exactly-once processing survive kill -9, in about 20 seconds.

    An ordinary consumer loop and a Processor bill the same orders on a throwaway broker, while all three are killed and
    restarted. The broker and its console then keep running until Ctrl-C, which deletes their data.

    The exit code is 0 only if the Processor billed every order exactly once. The demo needs the extras kafka and http.
    """
    if missing := [extra for extra in ("kafka", "http") if not is_installed(extra)]:
        needs = " and ".join(f"the extra {extra}" for extra in missing)
        raise NotAvailableError(f"the demo needs {needs}", hint=install_hint(*missing))
    try:
        asyncio.run(_run(is_live=is_terminal(sys.stdout) and not once))
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


async def _run(*, is_live: bool) -> None:
    # A cancellation arrives only at an `await`, so even a second Ctrl-C cannot interrupt the clean-up.
    task = asyncio.current_task()
    assert task is not None, "a command runs in a task"
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    screen = Screen(_write, orders=ORDERS, is_live=is_live)
    screen.introduce()
    with TemporaryDirectory(prefix="exactlog-demo-") as folder, closing(Scenario(Path(folder), screen)) as scenario:
        await scenario.run()
        screen.conclude(scenario.expected, scenario.counts)
        if any(scenario.counts["processor"].errors):
            raise DemoError("the Processor did not bill every order exactly once", hint="This is a bug in exactlog.")
        if is_live:
            _offer_next_steps(screen, scenario)
            with suppress(asyncio.CancelledError):
                await scenario.watch()


def _offer_next_steps(screen: Screen, scenario: Scenario) -> None:
    exactlog = _own_command()
    start = max(0, min(scenario.counts["processor"].aborted_offsets, default=0) - 4)
    orders = shlex.quote(str(scenario.data_dir / "topic=orders-part=0"))
    screen.say("", bold("The broker keeps running. Ctrl-C stops it and deletes its data."))
    screen.offer(
        "See the aborted invoices in your browser:", f"{scenario.console}/topics/processor_invoices?from={start}"
    )
    screen.offer(
        "In another terminal, read the orders at an earlier version:", f"{exactlog} log read {orders} --as-of 1"
    )
    needs = "Java 17 to 25" if is_installed("spark") else "Java 17 to 25 and the extra spark"
    screen.offer(
        f"Find the duplicates with Spark, which needs {needs}:",
        f"{exactlog} -b {scenario.address} pipeline sql {shlex.quote(_QUERY)}",
    )


def _own_command() -> str:
    """Return a command that runs this exactlog in a new terminal, in which no virtual environment is active."""
    script = Path(sys.executable).with_name("exactlog")
    if not script.exists():
        return shlex.join([sys.executable, "-m", "exactlog"])
    found = shutil.which("exactlog")
    is_linked = found is not None and Path(found).is_symlink() and script.samefile(found)  # as by uv tool and pipx
    return "exactlog" if is_linked else shlex.quote(str(script))


def _write(text: str) -> None:
    write_text(text)
    flush_output()
