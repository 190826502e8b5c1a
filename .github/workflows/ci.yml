name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.94-bookworm
      # .devcontainer/devcontainer.json explains these options and volumes.
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp
        - /var/lib/rswarm-lab
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo xtask ci
