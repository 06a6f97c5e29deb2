name: deep

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          names=$(.ci/deep --json)
          echo "names=$names" >> "$GITHUB_OUTPUT"

  deep:
    name: ${{ matrix.part }}
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The script installs its servers from Debian 12, as root.
    container:
      image: node:20.20.2-bookworm
      # Network namespaces take privileges. Without an init process, ended grandchildren remain as zombies.
      options: --init --privileged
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
      - run: .ci/deep ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output-${{ matrix.part }}
          path: .tap/logs
          include-hidden-files: true

  readme:
    name: the README's commands on ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - os: macos-15
            shell: zsh -e {0}
          - os: windows-2025
            shell: cmd
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: ${{ matrix.shell }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 24.16.0
      - run: npm install && npm start
      - if: ${{ !cancelled() }}
        run: npm install && npm test
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output-${{ matrix.os }}
          path: .tap/logs
          include-hidden-files: true
