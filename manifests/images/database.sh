#!/bin/sh
# Runs PostgreSQL in a StatefulSet: pod 0 is the primary, and the other pods are streaming replicas.
# PGHOST is the primary's host name; PGUSER and PGPASSWORD are the superuser's credentials, as for clients.
set -eu
data=/data/postgres
export LANG=C.UTF-8
if [ ! -s $data/PG_VERSION ]; then
    # Initialize in a temporary directory, so that a partial database is never mistaken for a complete one.
    rm -rf $data.new
    if [ "${HOSTNAME##*-}" = 0 ]; then
        printf %s "$PGPASSWORD" | initdb --pgdata $data.new --username "$PGUSER" --pwfile /dev/stdin \
            --auth-local trust --auth-host scram-sha-256 --encoding UTF8
        printf 'host all all all scram-sha-256\nhost replication all all scram-sha-256\n' >>$data.new/pg_hba.conf
    else
        until pg_basebackup --pgdata $data.new --checkpoint fast --write-recovery-conf; do
            rm -rf $data.new
            sleep 1
        done
    fi
    mv $data.new $data
fi
# fsGroup makes the volume's files group-writable, which PostgreSQL rejects for its data directory.
chmod 700 $data
exec postgres -D $data -h '*' -k /tmp
