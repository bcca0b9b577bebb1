# Helpers for the volume `data` of the Compose project $project, and for a PostgreSQL on it. Sourced by run.sh.

# standby_status FILTER: applies a filter of jq. rkubectl runs on the machine $via if that is set, and otherwise here.
standby_status() {
    ${via:+on $via} rkubectl get -n "$project" pvc data --request-timeout=20s -o json </dev/null |
        jq -er ".metadata.annotations[\"rkube.dev/standby-status.v1\"] | fromjson | $1"
}

now_ms() { date +%s%3N; }
copied_ms() { date -d "$(standby_status "$1")" +%s%3N; }
has_copy_after() { [ "$(standby_status .state)" = protected ] && (($(copied_ms .copiedAt) > $1)); }

# sql STATEMENT: connects to the first of the comma-separated $addresses that accepts. $connect_seconds limits
# each attempt, and $sql_seconds the whole command.
sql() { PGPASSWORD=secret PGCONNECT_TIMEOUT=$connect_seconds timeout "$sql_seconds" psql -h "$addresses" -U postgres -Atqc "$1"; }

# commit_times PAUSE: commits the time until it is killed, and appends each acknowledged one to $work/acknowledged.
commit_times() {
    local id
    while sleep "$1"; do
        id=$(now_ms)
        ! sql "insert into acks values($id)" 2>/dev/null || echo "$id" >>"$work/acknowledged"
    done
}

has_committed_after() { (($(tail -n 1 "$work/acknowledged") > $1)); }
