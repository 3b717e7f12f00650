name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      # The Makefile installs its own version of Bun, with npm. The tests mount disks and create networks.
      - run: sudo chown -R root . && sudo env "PATH=$PATH" CI=true .ci/run
