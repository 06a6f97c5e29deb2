name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The script installs its servers from Debian 12, as root.
    container:
      image: node:20.20.2-bookworm
      # Without an init process, ended grandchildren of the tests remain as zombies.
      options: --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests build the previous release, and the writers of old stored data, from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory '*'
      - run: npm install --global npm@11.19.1
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output
          path: .tap/logs
          include-hidden-files: true
