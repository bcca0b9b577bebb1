FROM registry.rkube.local/database:1
ENV PASSWORD_FILE=/run/secrets/password
COPY --chmod=755 <<'SCRIPT' /www/cgi-bin/index.cgi
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
echo "$(PGPASSWORD=$(cat $PASSWORD_FILE) psql -qtAc 'select count(*) from orders') orders"
SCRIPT
USER nobody
ENTRYPOINT ["httpd", "-f", "-p", "8080", "-h", "/www"]
