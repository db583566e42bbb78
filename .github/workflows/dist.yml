name: dist

on:
  push:
    tags: ["*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  dist:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest]
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - run: make dist PYTHON=python${{ matrix.python }}
      - name: Check that pip chooses the compiled wheel
        run: |
          python -m pip install --no-index --no-deps --find-links dist exactlog
          python -c "import sys; from exactlog import compiled; sys.exit(compiled.broker_obstacle())"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.os }}-${{ matrix.python }}
          path: dist/
          if-no-files-found: error
