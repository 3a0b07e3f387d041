# Runs the tests and checks the dependencies' advisories on Linux, and runs a smoke test on macOS.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a commit.
  schedule:
    - cron: "43 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

# These settings save time and disk space.
env:
  CARGO_INCREMENTAL: "0"
  CARGO_PROFILE_DEV_DEBUG: "false"

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      - run: cargo test --workspace --locked
      - run: .ci/slow-tests

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      # Outside the checkout, the simulator's flags in .cargo/config.toml do not apply.
      - run: cargo install --locked cargo-audit
        working-directory: ${{ runner.temp }}
      # RUSTSEC-2025-0141 reports that bincode is unmaintained. See the comment in Cargo.toml.
      - run: cargo audit --deny warnings --ignore RUSTSEC-2025-0141

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      - name: Build both programs
        run: |
          cargo build --locked --bin lictor --bin lictor-sim
          echo "$PWD/target/debug" >>"$GITHUB_PATH"
      - name: Run an agent and some commands
        timeout-minutes: 3
        run: |
          ready=$RUNNER_TEMP/agent.json
          lictor agent -dev -ports=auto -ready-file="$ready" &
          agent=$!
          trap 'kill "$agent" 2>/dev/null || true' EXIT
          until [ -e "$ready" ]; do
            kill -0 "$agent"
            sleep 0.1
          done
          CONSUL_HTTP_ADDR=$(jq -er .http "$ready")
          export CONSUL_HTTP_ADDR
          lictor members | grep alive
          lictor kv put greeting hello
          lictor kv get greeting | grep -x hello
          lictor lock job echo locked | grep -x locked
          lictor leave
          wait "$agent"
      - run: lictor-sim run --scenario kv --seed 1
