name: Soak

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    strategy:
      fail-fast: false
      matrix:
        options: ["", --fuzz]
    runs-on: ubuntu-24.04
    container:
      # The verifier's module is compared with a build by exactly the compiler that made it.
      image: rust:1.95.0-bookworm
      # Tests create network namespaces and trace processes.
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: cargo xtask soak ${{ matrix.options }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: seeds${{ matrix.options }}
          path: fuzz/seeds
