name: Packages

on:
  push:
    # The runs for main report the size of the release build.
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.94-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo xtask package --arch amd64,arm64
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/packages/
          if-no-files-found: error
