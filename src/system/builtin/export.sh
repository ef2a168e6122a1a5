#!/usr/bin/env bash
# Rewrites the .tsv files here from a new PostgreSQL 15 database: export.sh CONNECTION_STRING
set -euo pipefail
cd "$(dirname "$0")"

for file in *.tsv; do
    table=${file%.tsv}
    if [ "$table" = pg_get_keywords ]; then
        query='SELECT * FROM pg_get_keywords()'
    else
        # ACLs and parse trees describe the exporting server. 13283 is our OID of information_schema.
        columns=$(psql -XAt "$1" -c "
            SELECT string_agg(format(CASE
                WHEN typcategory = 'A' THEN \$\$array_to_string(%1\$I, ',') AS %1\$I\$\$
                WHEN attname LIKE '%namespace' THEN 'CASE %1\$I WHEN 11 THEN 11 ELSE 13283 END AS %1\$I'
                WHEN attname = 'prosrc' THEN \$\$regexp_replace(prosrc, '[[:space:]]+', ' ', 'g') AS prosrc\$\$
                ELSE '%I' END, attname), ', ' ORDER BY attnum)
            FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
            WHERE attrelid = '$table'::regclass AND attnum > 0 AND typname NOT IN ('_aclitem', 'pg_node_tree')")
        query="SELECT $columns FROM $table"
    fi
    psql -X "$1" -c "COPY ($query) TO STDOUT (HEADER)" >"$file"
done
