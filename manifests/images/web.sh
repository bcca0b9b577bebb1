#!/bin/sh
# The demo web server: one page that shows the pod's name. PID 1 ignores SIGTERM unless it sets a handler.
trap 'exit 0' TERM INT
echo "${GREETING:-Hello} from $(hostname), web version $VERSION" >/www/index.html
httpd -f -v -p "${PORT:-8080}" -h /www &
wait
