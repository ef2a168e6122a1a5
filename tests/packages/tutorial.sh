#!/usr/bin/env bash
# Runs the README's tutorial with psql and curl against the server at HOST. PGPASSWORD holds root's password, if it has one.
set -euo pipefail
host=$1
visits() {
    curl -fsS ${PGPASSWORD:+-u "root:$PGPASSWORD"} "$host:4567/v1/sql" -H 'content-type: application/json' \
        -d '{"sql": "SELECT * FROM user_visit_counts WHERE user_id = 42"}' |
        python3 -c 'import json, sys; print(sum(row[1] for row in json.load(sys.stdin)["results"][0]["rows"]))'
}

awk '/^```/ { inside = ($0 == "```sql"); next } inside' "$(dirname "$0")/../../README.md" |
    psql -X -At -v ON_ERROR_STOP=1 -h "$host" -p 4566 -d dev -U root
first=$(visits)
for _ in $(seq 60); do
    now=$(visits)
    if [ "$now" -gt "$first" ]; then
        echo "tutorial: the visits of user 42 grew from $first to $now"
        exit 0
    fi
    sleep 0.5
done
echo "tutorial: the view does not change" >&2
exit 1
