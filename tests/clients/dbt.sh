#!/bin/sh
# dbt-postgres: tables, views, materialized views, incremental models, comments and tests, each model twice. test_dbt.py runs it.
set -eu
host=$1 port=$2
venv=$DBT_VENV
project=$(mktemp -d)
mkdir "$project/models"
cd "$project"
cat >dbt_project.yml <<'EOF'
name: c_dbt
version: '1.0'
config-version: 2
profile: c_dbt
models:
  c_dbt:
    +persist_docs:
      relation: true
      columns: true
EOF
cat >profiles.yml <<EOF
c_dbt:
  target: dev
  outputs:
    dev: {type: postgres, host: $host, port: $port, user: root, password: x, dbname: dev, schema: c_dbt, threads: 2}
EOF
echo "{{ config(materialized='table') }} SELECT g AS id, 'n' || g AS name FROM generate_series(1, 10) g" >models/t.sql
echo "{{ config(materialized='view') }} SELECT * FROM {{ ref('t') }} WHERE id > 2" >models/v.sql
echo "{{ config(materialized='materialized_view') }} SELECT count(*) AS c FROM {{ ref('t') }}" >models/m.sql
echo "{{ config(materialized='incremental', unique_key='id') }} SELECT id, name || '!' AS name FROM {{ ref('t') }}
  {% if is_incremental() %} WHERE id > 5 {% endif %}" >models/i.sql
cat >models/t.yml <<'EOF'
version: 2
models:
  - name: t
    description: a table
    columns: [{name: id, description: its number, data_tests: [unique, not_null]}]
EOF
for step in run test run; do "$venv/bin/dbt" "$step" --profiles-dir .; done
