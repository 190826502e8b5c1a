name: Advisories

on:
  # New advisories appear without any change in this repository.
  schedule:
    - cron: "23 4 * * *"
  # A new dependency also needs an allowed licence and source.
  push:
    branches: [main]
    paths: [Cargo.lock, deny.toml]
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: rust:1.94-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo xtask advisories
