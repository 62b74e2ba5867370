# docker build -t roost -f Docs/deploy/Dockerfile .
FROM swift:6.3-bookworm AS build
COPY . /src
WORKDIR /src
RUN ROOST_ONLY=kvd,kvctl swift build -c release --static-swift-stdlib --experimental-lto-mode full \
 && install -s .build/release/kvd .build/release/kvctl /usr/local/bin/

FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install -y --no-install-recommends libssl3 libstdc++6 \
 && rm -rf /var/lib/apt/lists/* \
 && install -d -o 7401 -g 7401 -m 0700 /data
COPY --from=build /usr/local/bin/kvd /usr/local/bin/kvctl /usr/local/bin/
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
