#!/bin/bash
# timed.sh NAME COMMAND...: runs a command, and records its duration and how busy the machine was meanwhile. Calls may
# be nested, and the outermost prints the records as a table, also after a failure.
set -uo pipefail
name=$1
shift

# Prints the seconds that all processors together have been busy, and idle. A suite's own CPU time is not available,
# because its processes leave its cgroup and are killed with its PID namespace.
machine_times() {
    awk -v ticks="$(getconf CLK_TCK)" '$1 == "cpu" { print int(($2 + $3 + $4 + $7 + $8) / ticks), int(($5 + $6) / ticks) }' /proc/stat
}

is_outermost=
if [ -z "${TEST_TIMES:-}" ]; then
    is_outermost=1
    TEST_TIMES=$(mktemp)
    export TEST_TIMES
    trap 'rm "$TEST_TIMES"' EXIT
fi

read -r busy_before idle_before < <(machine_times)
# grep keeps each line whole while several suites print at once.
"$@" 2>&1 | { grep --text --line-buffered '' || true; }
status=$?
read -r busy idle < <(machine_times)
[ $status = 0 ] || name="$name: FAILED"
printf '%6d s %9d s %10d s  %s\n' $SECONDS $((busy - busy_before)) $((idle - idle_before)) "$name" >>"$TEST_TIMES"

if [ -n "$is_outermost" ]; then
    echo 'duration machine CPU machine idle  step'
    cat "$TEST_TIMES"
fi
exit $status
