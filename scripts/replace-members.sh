#!/usr/bin/env bash
# Usage: replace-members.sh
#
# Recreates the members of the Compose cluster in the current folder one at a time, with the current image and settings.
# It stops a member only while all others are ready, so a failure leaves a majority running.
set -euo pipefail
if [ $# -ne 0 ]; then
    echo "usage: $0, in deploy/production or deploy/cluster" >&2
    exit 2
fi

READY_SECS_MAX=${READY_SECS_MAX:-300}

is_ready() {
    docker compose exec -T "$1" curl --fail --silent --max-time 5 http://127.0.0.1:8080/ready </dev/null >/dev/null 2>&1
}

wait_until_ready() {
    local deadline=$((SECONDS + READY_SECS_MAX))
    until is_ready "$1"; do
        if [ $SECONDS -ge $deadline ]; then
            echo "$1 is not ready after $READY_SECS_MAX s, so no further member is replaced; see: docker compose logs $1" >&2
            exit 1
        fi
        sleep 1
    done
}

services=$(docker compose config --services)
if ! members=$(grep -E '^(bowline|node)-[0-9]+$' <<<"$services" | sort); then
    echo "this Compose project has no cluster members; run the script in deploy/production or deploy/cluster" >&2
    exit 2
fi

# A member that is down goes first, so that a second run can repair a failed one.
order=""
for member in $members; do
    if is_ready "$member"; then
        order="$order $member"
    else
        order="$member $order"
    fi
done

count=0
for member in $order; do
    for other in $members; do
        [ "$other" = "$member" ] || wait_until_ready "$other"
    done
    docker compose up --detach --no-deps --force-recreate "$member"
    wait_until_ready "$member"
    count=$((count + 1))
done
docker compose exec -T "$member" bowline cluster rebalance
echo "replaced $count members"
