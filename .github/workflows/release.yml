name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dependencies:
    uses: ./.github/workflows/dependencies.yml

  # The module is checked in, and its bytes can depend on the architecture that compiled it.
  verifier:
    runs-on: ubuntu-24.04
    container: rust:1.95.0-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo xtask verifier --check

  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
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
      - run: cargo xtask release --check --output dist
      - name: Compare the version with the tag, and glibc with the oldest supported one
        shell: bash
        run: ls dist/bowline_cli-"${GITHUB_REF_NAME#v}"-py3-none-manylinux_2_3[0-5]_*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          # The draft has one list of checksums for both architectures.
          path: dist/bowline*
          if-no-files-found: error

  draft:
    needs: [dependencies, verifier, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: tools
          create-args: --override-channels -c conda-forge syft=1.44.0
      - name: Write the SBOM and the checksums
        shell: bash -el {0}
        run: |
          version=${GITHUB_REF_NAME#v}
          syft scan file:Cargo.lock --source-name bowline --source-version "$version" \
            --output "cyclonedx-json=dist/bowline-$version.cdx.json"
          cd dist
          sha256sum bowline* > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." dist/*
        env:
          GH_TOKEN: ${{ github.token }}
