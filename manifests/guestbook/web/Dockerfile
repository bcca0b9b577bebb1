# The base image has busybox's web server and psql.
FROM registry.rkube.local/database:1
RUN mkdir -p /www/cgi-bin /www/public
COPY --chmod=755 index.sh /www/cgi-bin/index.cgi
USER nobody
EXPOSE 8080
HEALTHCHECK --interval=1s CMD nc localhost 8080 -e true
ENTRYPOINT ["httpd", "-f", "-v", "-p", "8080", "-h", "/www"]
