# docker build -t roost -f Docs/deploy/Dockerfile .
FROM swift:6.3 AS build
COPY . /src
WORKDIR /src
RUN swift build -c release --static-swift-stdlib --product kvd \
 && swift build -c release --static-swift-stdlib --product kvctl \
 && install -s .build/release/kvd .build/release/kvctl /usr/local/bin/

FROM debian:stable-slim
RUN apt-get update \
 && apt-get install -y --no-install-recommends libstdc++6 \
 && rm -rf /var/lib/apt/lists/* \
 && install -d -o 7401 -g 7401 -m 0700 /data
COPY --from=build /usr/local/bin/kvd /usr/local/bin/kvctl /usr/local/bin/
USER 7401
VOLUME /data
EXPOSE 7401
# Container runtimes block io_uring, so the node logs a notice and falls back to a writer thread.
ENTRYPOINT ["kvd", "--data-dir", "/data"]
