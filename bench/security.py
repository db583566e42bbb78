"""Benchmark transactions over SASL_SSL with 1,000 ACLs, as a ratio to plaintext without ACLs.

Both brokers run on this machine and take turns under the same load. Each figure is the median of the repetitions.
"""

import argparse
import os
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from uuid import uuid4

from bench.transactions import NO_END, TransactionCase, run_loadgen
from demo.served_broker import ServedBroker
from exactlog.core.security.acls import Acl, AclOperation, AclResource, PatternType, Permission
from exactlog.core.security.security_state_format import SECRET_BYTES, SecurityState
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog
from exactlog.testing import Security
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program

ACL_COUNT = 1_000
USER, PASSWORD = "bench", "bench-password"
CASES = (TransactionCase("raw", "TV2", 50, 4), TransactionCase("franz-go", "TV2", 1, 1))


def acls() -> list[Acl]:
    """Return the ACLs that the load needs, and many with prefixes of other lengths. Its user is not a super user."""
    rows = [
        (AclResource.TOPIC, "txn-", PatternType.PREFIXED, USER, AclOperation.WRITE),
        (AclResource.TOPIC, "txn-", PatternType.PREFIXED, USER, AclOperation.CREATE),
        (AclResource.TRANSACTIONAL_ID, "*", PatternType.LITERAL, USER, AclOperation.WRITE),
    ]
    rows += [
        (
            AclResource.TOPIC,
            f"t{'x' * (number % 30)}{number}",
            PatternType.PREFIXED,
            f"user-{number}",
            AclOperation.READ,
        )
        for number in range(ACL_COUNT - len(rows))
    ]
    return [
        Acl(kind, name, pattern, f"User:{user}", "*", operation, Permission.ALLOW)
        for kind, name, pattern, user, operation in rows
    ]


def secured_broker(folder: Path, security: Security) -> ServedBroker:
    (folder / "secured").mkdir()
    with closing(Catalog(str(folder / "secured" / CATALOG_NAME))) as catalog:
        catalog.set_security_state(security.add_users(SecurityState(os.urandom(SECRET_BYTES))).with_acls(acls()))
    options = [f"--set={key}={value}" for key, value in security.broker_config().items()]
    return ServedBroker(folder / "secured", log=folder / "secured.log", options=options)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3, help="duration of each run (default 3)")
    parser.add_argument("--repeat", type=int, default=5, metavar="N", help="repetitions (default 5)")
    arguments = parser.parse_args()
    loadgen = build_go_program(PROJECT / "bench" / "loadgen")
    security = Security({"admin": uuid4().hex, USER: PASSWORD}, acls=True)
    login = ["-ca", security.ca_file, "-user", USER, "-password", PASSWORD]

    def run(broker: ServedBroker, case: TransactionCase, options: list[str], seconds: float) -> tuple[float, float]:
        """Return the transactions per second, and the broker's processor time for each in microseconds."""
        command = [str(loadgen), "txn", "-broker", broker.address, "-pid", str(broker.ready["pid"]), *case.options]
        command += ["-topic", f"txn-{uuid4().hex}", *options, "-n", str(NO_END), "-max", f"{seconds}s"]
        result = run_loadgen(command, case.name)
        return result["ops_per_s"], result["broker_cpu_s"] * 1e6 / result["ops"]

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="exactlog-bench-")))
        plain = stack.enter_context(ServedBroker(folder / "plain", log=folder / "plain.log"))
        secured = stack.enter_context(secured_broker(folder, security))
        run(plain, CASES[0], [], 1)  # warms up
        run(secured, CASES[0], login, 1)
        print(f"{'':<40}{'plaintext':>10}{'secured':>10}{'ratio':>7}  range")
        for case in CASES:
            runs = [
                (run(plain, case, [], arguments.seconds), run(secured, case, login, arguments.seconds))
                for _ in range(arguments.repeat)
            ]
            for index, unit in enumerate(("txn/s", "broker CPU us/txn")):
                pairs = [(unprotected[index], protected[index]) for unprotected, protected in runs]
                ratios = [protected / unprotected for unprotected, protected in pairs]
                figures = "".join(f"{median(column):>10,.0f}" for column in zip(*pairs, strict=True))
                name = f"{case.name}, {unit}"
                print(f"{name:<40}{figures}{median(ratios):>7.2f}  {min(ratios):.2f} to {max(ratios):.2f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
