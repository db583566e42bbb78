# Half an hour of steady load, each Sunday. It fails if the broker's memory, descriptors or latency grow.
name: soak

on:
  schedule:
    - cron: "43 4 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@v7
        with:
          go-version-file: bench/programs/loadgen/go.mod
          cache-dependency-path: bench/programs/loadgen/go.sum
      - run: make soak
