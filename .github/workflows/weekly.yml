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
        part: [compiled, basics, long-1, long-2, long-3, faults, hosts-1, hosts-2, hosts-3, hosts-4, vm, ageing,
               windows, simulator, liveness, random, mutants-1, mutants-2]
    uses: ./.github/workflows/tests.yml
    with:
      part: ${{ matrix.part }}

  # Users install the newest versions. If only this job fails, a dependency's new release is the likely cause.
  unpinned:
    uses: ./.github/workflows/tests.yml
    with:
      part: merge
      unpinned: true
