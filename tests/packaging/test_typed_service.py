"""A user's project checks its typed handlers with mypy."""

import re
import subprocess
import sys

import pytest

SERVICE = """
from dataclasses import dataclass
from uuid import uuid4

from exactlog.eos import Processor, ProcessorTransaction


@dataclass
class Order:
    count: int


def bill(order: Order, transaction: ProcessorTransaction) -> None:
    transaction.send("invoices", {"cents": order.count}, key=transaction.record.key())
    transaction.send("orders", order, key=uuid4())
    transaction.send("invoices", order.cuont)  # attr-defined
    transaction.send("invoices", [order])  # arg-type
    transaction.send("invoices", order, key=1.5)  # arg-type


async def refund(refund: dict[str, int], transaction: ProcessorTransaction) -> None:
    await transaction.send("invoices", refund, key=7)


def incomplete(order: Order) -> None: ...


Processor(group="billing", handle={"orders": bill, "refunds": refund})
Processor(group="billing", handle={"orders": incomplete})  # dict-item
"""


@pytest.mark.slow
def test_mypy_reports_exactly_the_mistakes_in_a_service(tmp_path):
    (tmp_path / "billing.py").write_text(SERVICE)

    command = [sys.executable, "-m", "mypy", "--strict", "billing.py"]
    shown = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout

    marked = [(str(number), line.partition("# ")[2]) for number, line in enumerate(SERVICE.splitlines(), 1)]
    assert re.findall(r":(\d+): error: .*\[(\S+)\]", shown) == [each for each in marked if each[1]], shown
