#!/bin/sh
# dbt-risingwave: its materializations, indexes, zero-downtime rebuilds, tests and docs. test_dbt.py runs it.
set -eu
host=$1 port=$2
venv=$DBT_VENV
project=$(mktemp -d)
mkdir "$project/models" "$project/tests" "$project/seeds"
cd "$project"
printf 'name: c_rw\nversion: "1.0"\nconfig-version: 2\nprofile: c_rw\n' >dbt_project.yml
cat >profiles.yml <<EOF
c_rw:
  target: dev
  outputs:
    dev: {type: risingwave, host: $host, port: $port, user: root, password: x, dbname: dev, schema: c_rw, threads: 2, streaming_parallelism: 2}
EOF
printf 'id,name\n1,a\n2,b\n3,c\n' >seeds/names.csv
echo "{{ config(materialized='table') }} SELECT id, name FROM {{ ref('names') }}" >models/t.sql
echo "{{ config(materialized='view', zero_downtime={'enabled': true}) }} SELECT * FROM {{ ref('t') }} WHERE id > 1" >models/v.sql
echo "{{ config(materialized='materialized_view', indexes=[{'columns': ['c']}], zero_downtime={'enabled': true}) }}
  SELECT name, count(*) AS c FROM {{ ref('t') }} GROUP BY name" >models/m.sql
echo "{{ config(materialized='incremental', unique_key='id') }} SELECT * FROM {{ ref('t') }}" >models/i.sql
echo "{{ config(materialized='source') }} CREATE SOURCE {{ this }} (n int) WITH (connector = 'datagen') FORMAT PLAIN ENCODE JSON" >models/s.sql
echo "{{ config(materialized='table_with_connector') }} CREATE TABLE {{ this }} (n int) WITH (connector = 'datagen') FORMAT PLAIN ENCODE JSON" >models/g.sql
echo "{{ config(materialized='sink') }} CREATE SINK {{ this }} FROM {{ ref('t') }} WITH (connector = 'blackhole')" >models/k.sql
printf 'version: 2\nmodels:\n  - name: m\n    columns: [{name: name, data_tests: [unique, not_null]}]\n' >models/m.yml
echo "SELECT 1 WHERE (SELECT sum(c) FROM {{ ref('m') }}) <> 3 OR (SELECT count(*) FROM {{ ref('i') }}) <> 3" >tests/counts.sql
dbt() { "$venv/bin/dbt" "$@" --profiles-dir .; }
dbt seed
dbt run
dbt run
dbt run --vars 'zero_downtime: true'
dbt test
dbt run-operation cleanup_temp_objects
dbt run --full-refresh
dbt test
dbt docs generate
