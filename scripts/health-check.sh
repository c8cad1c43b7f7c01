#!/usr/bin/env bash
# The health of the whole system in seven checks, within 15 seconds: exit 0 if all is well, 1 if not. `--json` for machines.
#
# What could not be looked at counts as sick. Most of it is asked of `bowline doctor`, which knows more and names the command
# that mends it. With a compose stack it asks inside the stack; without one, the processes of this machine, by the environment
# of the nodes (.env if there is one): BOWLINE_URL, DATABASE_URL, REDIS_URL, BOWLINE_API_KEY, INDEXER_STATUS_URL (the port 42069
# of this machine if it answers), and BOWLINE_LOG, the event processor's log file.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

json=false
case "${1:-}" in
    --json) json=true ;;
    "") ;;
    *) echo "usage: $0 [--json]" >&2; exit 2 ;;
esac

SERVICES="postgres redis api-gateway event-processor action-workers ponder-indexers"
CHECKS="processes migrations lock_contention redis matching progress indexer_lag indexer_endpoints queue_depth"
QUEUE_MAX=1000
# With locked tables, the doctor needs about 8.5 s for its own timeouts.
DOCTOR_SECS_MAX=12
LOG_SECS_MAX=8
ERRORS='"level":"error"|(^|[^[:alnum:]_"])ERROR([^[:alnum:]_]|$)'

running=""
if command -v docker >/dev/null; then
    running=$(timeout 3 docker compose ps --services --status running 2>/dev/null || true)
fi
if [ -z "$running" ] && [ -f .env ] && [ -z "${DATABASE_URL:-}${BOWLINE_DATA:-}" ]; then
    set -a
    # shellcheck disable=SC1091
    . ./.env
    set +a
fi
url=${BOWLINE_URL:-http://127.0.0.1:8080}
indexer=http://127.0.0.1:42069
if [ -z "$running" ] && [ -z "${INDEXER_STATUS_URL:-}" ] &&
    curl --fail --silent --max-time 1 --output /dev/null "$indexer/health"; then
    export INDEXER_STATUS_URL=$indexer
fi

doctor() {
    local words="" check
    for check in $CHECKS; do words="$words --check $check"; done
    if [ -n "$running" ]; then
        # shellcheck disable=SC2016
        timeout $DOCTOR_SECS_MAX docker compose exec -T -e INDEXER_STATUS_URL=http://ponder-indexers:42069 api-gateway \
            sh -c 'BOWLINE_API_KEY=$BOOTSTRAP_ADMIN_API_KEY exec bowline doctor '"$words"
    else
        export BOWLINE_API_KEY=${BOWLINE_API_KEY:-${BOOTSTRAP_ADMIN_API_KEY:-}}
        [ -n "$BOWLINE_API_KEY" ] || unset BOWLINE_API_KEY
        # shellcheck disable=SC2086
        timeout $DOCTOR_SECS_MAX bowline doctor $words
    fi 2>&1
    [ $? -ne 124 ] || echo "no answer within $DOCTOR_SECS_MAX s"
}

# The errors that the event processor logged in the last five minutes; empty if no log of it is known here.
errors() {
    local since log
    if [ -n "$running" ]; then
        log=$(timeout $LOG_SECS_MAX docker compose logs --no-log-prefix --since 5m event-processor 2>/dev/null) ||
            { echo "its log can't be read"; return; }
        grep -cE "$ERRORS" <<<"$log"
    elif [ -n "${BOWLINE_LOG:-}" ]; then
        [ -r "$BOWLINE_LOG" ] || { echo "$BOWLINE_LOG can't be read"; return; }
        since=$(date -u -d '5 minutes ago' +%Y-%m-%dT%H:%M:%S)
        # A line begins with its time, or is an object that has it.
        timeout $LOG_SECS_MAX grep -E "$ERRORS" "$BOWLINE_LOG" | awk -v since="$since" '
            { at = match($0, /"timestamp":"/) ? substr($0, RSTART + RLENGTH, 19) : substr($0, 1, 19) }
            at >= since { count++ }
            END { print count + 0 }'
    elif command -v journalctl >/dev/null &&
        timeout 2 journalctl -q -n 1 -u bowline-event-processor 2>/dev/null | grep -q .; then
        timeout $LOG_SECS_MAX journalctl -q -u bowline-event-processor --since '-5min' 2>/dev/null | grep -cE "$ERRORS"
    fi
}

# All of them are asked at once, so that one that hangs costs the others no time.
answers=$(mktemp -d) || exit 1
trap 'rm -rf "$answers"' EXIT
doctor >"$answers/doctor" &
errors >"$answers/errors" &
curl --silent --max-time 5 --write-out '\n%{http_code}' "$url/api/v1/health" >"$answers/gateway" 2>/dev/null &
wait
said=$(cat "$answers/doctor")
errors=$(cat "$answers/errors")

# Status and sentence of one of the doctor's checks.
status_of() { awk -v check="$1" '$2 == check { print tolower($1); exit }' <<<"$said"; }
cause_of() { awk -v check="$1" '$2 == check { $1 = ""; $2 = ""; sub(/^ +/, ""); print; exit }' <<<"$said"; }

names=() states=() details=()
tell() { names+=("$1"); states+=("$2"); details+=("$3"); }

# One check that is well if all of these of the doctor are, or have no subject (`nothing`). One that could not look is not.
ask() {
    local name=$1 state=ok detail="" check
    shift
    for check in "$@"; do
        case "$(status_of "$check")" in
            ok | nothing) [ -n "$detail" ] || detail=$(cause_of "$check") ;;
            skipped) state=fail; detail="could not look: $(cause_of "$check")" ;;
            warn | fail) state=fail; detail=$(cause_of "$check") ;;
            *) state=fail; detail="the doctor did not look: $(head -n 1 <<<"$said")" ;;
        esac
        [ $state = ok ] || break
    done
    tell "$name" $state "$detail"
}

# 1. What must run runs.
missing=""
if [ -n "$running" ]; then
    for service in $SERVICES; do
        grep -qx "$service" <<<"$running" || missing="$missing $service"
    done
fi
if [ -n "$missing" ]; then
    tell "services" fail "not running:$missing"
else
    ask "services" processes
fi

# 2. to 4. PostgreSQL (or the embedded store) with its schema, Redis, the gateway.
if [ "$(status_of lock_contention)" = fail ]; then
    ask "database" lock_contention
else
    ask "database" migrations
fi
ask "redis" redis
code=$(tail -n 1 "$answers/gateway")
if [ "$code" = 200 ]; then
    tell "gateway" ok "$(head -n 1 "$answers/gateway")"
elif [ "${code:-000}" = 000 ]; then
    tell "gateway" fail "$url/api/v1/health does not answer"
else
    tell "gateway" fail "$url/api/v1/health answers $code: $(head -n 1 "$answers/gateway")"
fi

# 5. The event processor says no error, and matches.
case "$errors" in
    "" | 0) ask "event-processor" matching progress ;;
    *[!0-9]*) tell "event-processor" fail "could not look: $errors" ;;
    *) tell "event-processor" fail "$errors errors in the log of the last 5 minutes" ;;
esac

# 6. and 7. The chains, and the queue.
ask "indexer" indexer_lag indexer_endpoints
depth=$(sed -n 's/^ *jobs that wait: \([0-9]*\).*/\1/p' <<<"$said" | head -n 1)
if [ -z "$depth" ] || { [ "$depth" -lt $QUEUE_MAX ] && [ "$(status_of queue_depth)" != ok ]; }; then
    ask "queue" queue_depth
elif [ "$depth" -lt $QUEUE_MAX ]; then
    tell "queue" ok "$depth jobs wait"
else
    tell "queue" fail "$depth jobs wait (should be < $QUEUE_MAX)"
fi

failed=0
rows=""
for at in "${!names[@]}"; do
    [ "${states[$at]}" = ok ] || failed=$((failed + 1))
    if $json; then
        detail=$(tr -d '\000-\037' <<<"${details[$at]}" | sed 's/["\\]/\\&/g')
        rows="$rows${rows:+,}{\"check\":\"${names[$at]}\",\"status\":\"${states[$at]}\",\"detail\":\"$detail\"}"
    else
        printf '%-6s%-18s%s\n' "${states[$at]}" "${names[$at]}" "${details[$at]}"
    fi
done
overall=healthy
[ $failed -eq 0 ] || overall=unhealthy
if $json; then
    printf '{"status":"%s","checks":[%s]}\n' "$overall" "$rows"
else
    echo "$overall: ${#names[@]} checks, $failed failed"
    [ $failed -eq 0 ] || echo "what to do: bowline doctor"
fi
[ $failed -eq 0 ]
