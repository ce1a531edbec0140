# Runs the parts of `.ci/run --all` side by side. They have the tests that are too long for each merge.
name: weekly

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    strategy:
      fail-fast: false
      matrix:
        part: [merge, long, faults, hosts, newest, oldest, compiled, simulator, mutants]
    uses: ./.github/workflows/tests.yml
    with:
      part: ${{ matrix.part }}
