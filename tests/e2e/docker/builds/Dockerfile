# Writes everything that the tests compare below /out.
ARG BASE=registry.rkube.local/web:1

FROM ${BASE} AS tools
RUN mkdir -p /tools/private && cd /tools && echo tool > tool && ln tool hard && ln -s /tools/tool soft \
    && chown 5:6 tool private && chmod 4755 tool && chmod 700 private

FROM ${BASE} AS base
RUN <<EOF
set -e
echo 'app:x:1000:1001::/out/home:/bin/sh' >> /etc/passwd
printf 'app:x:1001:\nextra:x:1002:app\n' >> /etc/group
mkdir -p /out/home /out/sticky /out/real /out/replaced/old /out/moved/inner
echo old | tee /out/deleted /out/changed /out/replaced/old/file /out/moved/inner/file
chown app:app /out/home /out/sticky
chmod 1777 /out/sticky
ln -s /out/real /out/link
EOF

FROM base
ARG GREETING=hello
ENV MODE=test
WORKDIR /out/work

# Deletions, renames, links and special files.
RUN cd /out && rm deleted && rm -r replaced && mkdir replaced && echo new > replaced/new && mv moved renamed \
    && chmod 600 changed && echo linked > first && ln first second && mkfifo fifo

COPY a.txt relative.txt
COPY dir /out/contents
COPY *.txt script.sh /out/several/
COPY a.txt /out/sticky
COPY a.txt /out/link/
COPY --chown=app:extra dir /out/owned/new/
COPY --chown=7 --chmod=640 a.txt /out/numeric
COPY --link b.txt /out/linked/
COPY --exclude=**/*.md dir /out/excluded/
COPY --parents dir/./sub/*.txt /out/parents/
COPY --from=tools /tools /out/tools
COPY <<EOF /out/inline
${GREETING} from a here-document
EOF
ADD archive.tar.gz /out/unpacked/
COPY archive.tar.gz /tmp/
RUN test -f /tmp/archive.tar.gz && rm /tmp/archive.tar.gz

RUN --mount=type=bind,source=dir,target=/out/stub/context \
    --mount=type=bind,from=tools,source=/tools,target=/mnt/tools \
    --mount=type=cache,target=/var/cache/build \
    --mount=type=tmpfs,target=/scratch \
    --mount=type=secret,id=token \
    cat /out/stub/context/sub/c.txt /mnt/tools/tool > mounted && touch /var/cache/build/file /scratch/file \
    && wc -c < /run/secrets/token > secret-length
RUN --mount=type=bind,source=dir,target=/src,rw echo discarded > /src/new
RUN echo "$GREETING $MODE" > variables

USER app
RUN echo "$(id -u) $(id -G) $HOME $PWD" > ~/identity
LABEL purpose=test
EXPOSE 9000/udp
VOLUME /data
STOPSIGNAL SIGQUIT
HEALTHCHECK --interval=5s --retries=2 CMD ["true"]
ENTRYPOINT ["sleep"]
CMD ["1000"]
