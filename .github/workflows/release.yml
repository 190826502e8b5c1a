# "Make a release" in CONTRIBUTING.md explains these jobs and the settings that they need.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

env:
  CARGO_INCREMENTAL: 0
  # The checkout belongs to the runner's user, but git runs as root in the containers.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.94-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo xtask release verify "$GITHUB_REF_NAME"

  ci:
    needs: verify
    uses: ./.github/workflows/ci.yml

  amd64:
    needs: verify
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.94-bookworm
      # .devcontainer/devcontainer.json explains these options and volumes.
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp
        - /var/lib/rswarm-lab
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The check builds the previous release from the history.
          fetch-depth: 0
      - run: cargo xtask release-check
      - uses: actions/upload-artifact@v6
        with:
          name: packages-amd64
          path: target/packages/
          if-no-files-found: error
          overwrite: true

  arm64:
    needs: verify
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.94-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo xtask package --arch arm64
      - uses: actions/upload-artifact@v6
        with:
          name: packages-arm64
          path: target/packages/
          if-no-files-found: error
          overwrite: true

  # This job is separate, so that every attempt to publish gets the same files.
  assemble:
    needs: [ci, amd64, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.94-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          path: target/
      - run: cargo xtask release assemble "$GITHUB_REF_NAME" target/packages-amd64 target/packages-arm64
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: target/publish/
          if-no-files-found: error
          overwrite: true
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/site/
          retention-days: 30

  publish:
    needs: assemble
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.94-bookworm
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/publish/
      - run: cargo xtask release publish "$GITHUB_REF_NAME"
        env:
          GITHUB_TOKEN: ${{ github.token }}

  site:
    needs: publish
    if: github.event.repository.has_pages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
