# From a checkout:
#   docker build -t roost -f Docs/deploy/Dockerfile .
# From a directory with a release's Debian package:
#   docker build -t roost -f Docs/deploy/Dockerfile --build-arg SOURCE=release DIRECTORY
ARG SOURCE

FROM swift:6.3-bookworm AS checkout
RUN apt-get update && apt-get install -y --no-install-recommends dpkg-dev
COPY . /src
RUN /src/.ci/package-deb.sh /packages

FROM debian:bookworm-slim AS release
COPY . /packages

# Installing the package would set up a service, and the slim image would drop its documentation.
FROM ${SOURCE:-checkout} AS files
RUN dpkg-deb --extract /packages/roost_*_"$(dpkg --print-architecture)".deb /roost

FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install -y --no-install-recommends libssl3 libstdc++6 openssl \
 && rm -rf /var/lib/apt/lists/* \
 && install -d -o 7401 -g 7401 -m 0700 /data
COPY --from=files /roost/usr /usr
USER 7401:7401
VOLUME /data
EXPOSE 7401
ENV KVD_DATA_DIR=/data
# Inside the container, kvctl uses the node's admin socket, which needs no certificate or token.
ENV ROOST_ENDPOINTS=unix:/data/admin.socket
# libdispatch would otherwise log that an unprivileged process can't raise thread priorities.
ENV LIBDISPATCH_LOG=NO
# Container runtimes block io_uring, so the node logs a notice and falls back to a writer thread.
ENTRYPOINT ["kvd"]
