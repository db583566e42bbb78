# A version tag builds a release. A manual run builds the same files, and publishes nothing.
name: release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - run: make test PYTHON=python${{ matrix.python }}

  dist:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    env:
      # Without this, the wheel's tag would require the runner's own version of macOS.
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest]
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7
      - name: Check that the tag names the package's version
        if: github.event_name == 'push'
        run: |
          if ! grep -Fqx "__version__ = \"${GITHUB_REF_NAME#v}\"" src/exactlog/__init__.py; then
            echo "::error::The tag $GITHUB_REF_NAME differs from __version__. Run make release before you tag."
            exit 1
          fi
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: make dist PYTHON=python${{ matrix.python }}
      - name: Check that pip chooses the compiled wheel
        run: |
          python -m pip install --pre --no-index --no-deps --find-links dist exactlog
          python -c "import sys; from exactlog import compiled; sys.exit(compiled.broker_obstacle())"
      - name: Check that each wheel serves a record
        run: for wheel in dist/*.whl; do tools/check-wheel python "$wheel"; done
      # Every job builds these two files, and merged artifacts must not have a name in common.
      - name: Keep the pure wheel and the source archive of one job only
        if: matrix.os != 'ubuntu-latest' || matrix.python != '3.14'
        run: rm dist/*-none-any.whl dist/*.tar.gz
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ matrix.os }}-${{ matrix.python }}
          path: dist/
          if-no-files-found: error

  site:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make build-site
      - run: tar -czf exactlog-manual.tar.gz -C .cache site
      - uses: actions/upload-artifact@v7
        with:
          name: site
          path: exactlog-manual.tar.gz
          if-no-files-found: error

  release:
    if: github.event_name == 'push'
    needs: [test, dist, site]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: sha256sum exactlog-* > SHA256SUMS
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          IS_CANDIDATE: ${{ contains(github.ref_name, 'rc') }}
        run: |
          files="$GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME"
          gh release create "$GITHUB_REF_NAME" exactlog-* SHA256SUMS --verify-tag --prerelease="$IS_CANDIDATE" \
            --title "exactlog ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($files/CHANGELOG.md) and [Upgrading]($files/docs/reference/upgrading.md)."

  # This job is off until the repository's owner enables it. See docs/contributors/releases.md.
  pypi:
    if: vars.PUBLISH_TO_PYPI == 'true'
    needs: release
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
