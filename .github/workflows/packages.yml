name: Packages

# The inputs of the tests that `cargo xtask release --check` adds to the suite: the packages, the API's documents and the
# production deployments.
on:
  pull_request:
    paths:
      - .config/nextest.toml
      - .env.example
      - .github/workflows/packages.yml
      - "**/Cargo.toml"
      - Cargo.lock
      - Dockerfile
      - config/**
      - crates/*/openapi*.json
      - crates/cli/src/**
      - crates/cli/tests/deployments/**
      - crates/cli/tests/it/*contract.*
      - crates/cli/tests/it/deployments.rs
      - crates/cli/tests/it/schemathesis*.toml
      - deploy/**
      - docker-compose*.yml
      - scripts/**
      - xtask/src/release.rs
      - xtask/src/release/**
  # They also run the whole binary, so any change can affect them.
  schedule:
    - cron: "43 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # The deployment tests create namespaces.
      options: --privileged --init
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: cargo xtask release --check
