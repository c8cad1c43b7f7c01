name: Dependencies

on:
  pull_request:
    paths: [Cargo.lock, deny.toml]
  # Advisories appear without any change here.
  schedule:
    - cron: "43 4 * * *"
  workflow_call:

permissions:
  contents: read

jobs:
  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: tools
          create-args: --override-channels -c conda-forge cargo-deny=0.19.0
      - shell: bash -el {0}
        run: cargo-deny --workspace --locked check advisories licenses sources
