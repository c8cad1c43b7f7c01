#!/usr/bin/env bash
# Usage: make-env.sh [EXAMPLE OUTPUT]
#
# Copies EXAMPLE to OUTPUT with new secrets, and never overwrites a file. The defaults are the checkout's `.env.example` and `.env`.
set -euo pipefail
case $# in
    0) cd "$(dirname "${BASH_SOURCE[0]}")/.." ;;
    2) ;;
    *) echo "usage: $0 [EXAMPLE OUTPUT]" >&2; exit 2 ;;
esac
example=${1:-.env.example} output=${2:-.env}

if [ ! -r "$example" ]; then
    echo "cannot read $example; usage: $0 [EXAMPLE OUTPUT]" >&2
    exit 2
fi
if [ -e "$output" ]; then
    echo "$output is there already and stays as it is; secrets are changed by hand" >&2
    exit 1
fi
secret() { od -An -tx1 -N32 /dev/urandom | tr -d ' \n'; }
password=$(secret)
umask 077
sed -e "s|^POSTGRES_PASSWORD=.*|POSTGRES_PASSWORD=$password|" \
    -e "s|\${POSTGRES_PASSWORD}|$password|" \
    -e "s|^JWT_SECRET=.*|JWT_SECRET=$(secret)|" \
    -e "s|^BOOTSTRAP_ADMIN_API_KEY=.*|BOOTSTRAP_ADMIN_API_KEY=ss_admin_$(secret)|" \
    -e "s|^VES_SEQUENCER_ID=.*|VES_SEQUENCER_ID=$(cat /proc/sys/kernel/random/uuid)|" \
    -e "s|^VES_SEQUENCER_SIGNING_KEY=.*|VES_SEQUENCER_SIGNING_KEY=$(secret)|" \
    -e "s|^BOWLINE_SECRETS_KEY=.*|BOWLINE_SECRETS_KEY=$(secret)|" \
    "$example" > "$output.tmp"
mv "$output.tmp" "$output"
echo "made $output, readable by you alone; keep a copy of it in a safe place"
