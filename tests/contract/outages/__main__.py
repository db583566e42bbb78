"""Prints each case's failures as JSON. Virtual time needs a process of its own, and must precede the imports."""

import json

from tests.simulation import virtual_time


def main():
    virtual_time.install()
    from tests.contract.outages.cases import CASES
    from tests.simulation.search import run_seed

    worlds = {name: run_seed(case, 0, is_real_time=False, store_url=None) for name, case in CASES.items()}
    print(json.dumps({name: world.failures for name, world in worlds.items()}))


if __name__ == "__main__":
    main()
