#!/usr/bin/env bash
# Stands in for rustdoc in `cargo xtask check`, which needs only its errors.
#
# In a shared output folder, rustdoc rewrites the search index of all crates under a lock, which takes seconds even for an
# empty crate. Each crate is therefore written to its own temporary folder.
set -euo pipefail

pages=$(mktemp -d)
trap 'rm -rf "$pages"' EXIT

arguments=()
previous=
for argument in "$@"; do
    case $previous in
        --crate-name) crate=$argument ;;
        -o) output=$argument argument=$pages ;;
    esac
    arguments+=("$argument")
    previous=$argument
done
rustdoc "${arguments[@]}"

# Cargo repeats a crate whose front page is missing.
install -D -m 644 "$pages/$crate/index.html" "$output/$crate/index.html"
