FROM registry.rkube.local/database:1
# A new volume gets the owner of this directory.
RUN mkdir /data && chown postgres:postgres /data
COPY --chmod=755 start.sh /bin/start
ENV PGHOST=localhost PGDATABASE=postgres
USER postgres
VOLUME /data
HEALTHCHECK --interval=1s --start-period=2m CMD pg_isready
ENTRYPOINT ["start"]
