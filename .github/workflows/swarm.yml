# Runs `.ci/full` and fresh seeds of every simulator scenario each night. A shard that fails uploads its log, the plan of
# each failing seed, and the shrunk plan and picture of its first failure. Replay a plan with `lictor-sim run --plan FILE`.
name: Swarm

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      # The script installs Debian packages only as root.
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends shellcheck valgrind
      - run: .ci/full
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: failures-full-attempt-${{ github.run_attempt }}
          path: |
            target/*failure*
            target/ci/*.log

  swarm:
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      - name: Build both simulators, and run seeds for an hour
        timeout-minutes: 120
        env:
          SHARD: ${{ matrix.shard }}
          LICTOR_REVISION: ${{ github.sha }}
        # Each shard has its own range, because only consecutive seeds are expected to check all rules.
        run: |
          mkdir -p target
          .ci/soak 60 "$((GITHUB_RUN_NUMBER * 10000000 + SHARD * 1000000))" --save-failures target/failures 2>&1 |
            tee target/swarm.log
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: failures-shard-${{ matrix.shard }}-attempt-${{ github.run_attempt }}
          path: |
            target/*failure*
            target/swarm.log
