name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: make check-tag TAG="$GITHUB_REF_NAME"

  test:
    needs: tag
    uses: ./.github/workflows/ci.yml

  # Bun compiles ahead of time only for the platform that it runs on.
  archive:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: linux-x64, runner: ubuntu-24.04, targets: archive try-image save-image }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm, targets: archive try-image save-image }
          - { platform: linux-x64-musl, runner: ubuntu-24.04, targets: musl-archive }
          - { platform: linux-arm64-musl, runner: ubuntu-24.04-arm, targets: musl-archive }
          - { platform: darwin-x64, runner: macos-15-intel, targets: archive }
          - { platform: darwin-arm64, runner: macos-15, targets: archive }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: make ${{ matrix.targets }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.platform }}
          path: dist/release/
          if-no-files-found: error

  publish:
    needs: [test, archive]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v4
        with: { path: dist/release, merge-multiple: true }
      # Podman and Helm read Docker's credentials.
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      # The name of an image must be in lower case.
      - run: make publish IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
        env:
          GH_TOKEN: ${{ github.token }}
