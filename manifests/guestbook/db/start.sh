#!/bin/sh
# Creates the database at the first start, and runs PostgreSQL.
set -eu
if [ ! -d /data/postgres ]; then
    rm -rf /data/new
    printf %s "$PGPASSWORD" | initdb --pgdata /data/new --username "$PGUSER" --pwfile /dev/stdin --auth scram-sha-256
    echo 'host all all all scram-sha-256' >>/data/new/pg_hba.conf
    mv /data/new /data/postgres
fi
exec postgres -D /data/postgres -h '*' -k /tmp
