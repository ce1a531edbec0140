name: tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      part:
        description: a part of `.ci/run --all`
        type: string
        required: true
      unpinned:
        description: install the newest versions instead of those of constraints.txt
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ inputs.part }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  all:
    name: .ci/run ${{ inputs.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120 # the longest part, the installations, and a margin for slow runners
    # As root on Debian, .ci/run installs the programs that tests need. Some tests make network namespaces.
    container:
      image: buildpack-deps:bookworm
      options: --init --privileged --shm-size=2g # tests keep data directories in /dev/shm if it is large enough
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # with the tags; .ci/run fails without the released commits
          persist-credentials: false
      - run: git config --global --add safe.directory '*' # the checkout belongs to another user
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@v3 # installs Python, and what Debian does not package
      - run: .ci/run ${{ inputs.part }}
        env:
          UNPINNED: ${{ inputs.unpinned && '1' || '' }}

  # The README's commands without root rights, so that the tests of file permissions run too.
  quick:
    name: quick tests without root
    if: ${{ !inputs.part || inputs.part == 'basics' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: scripts/start_cluster.sh && scripts/stop_cluster.sh
      - run: scripts/test.sh

  # The tests that `.ci/run windows` runs under Wine.
  windows:
    name: Windows
    if: ${{ !inputs.part || inputs.part == 'basics' }}
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m venv .venv
      - run: .venv\Scripts\python -m pip install -c constraints.txt -e . google-crc32c hypothesis pytest pytest-timeout
      - run: .venv\Scripts\python -m pytest -rsfE tests/windows tests/modules/core/storage

  macos:
    name: macOS
    if: ${{ !inputs.part || inputs.part == 'basics' }}
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: scripts/start_cluster.sh && scripts/stop_cluster.sh
      - run: scripts/test.sh
      - name: The fixtures and Unix sockets
        run: scripts/test.sh tests/modules/testing tests/modules/server/node/test_ports.py tests/modules/tools/daemon/test_service_manager.py
