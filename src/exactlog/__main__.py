"""Runs the command line as `python -m exactlog`."""

import sys

from exactlog.cli.main import main

if __name__ == "__main__":
    sys.exit(main())
