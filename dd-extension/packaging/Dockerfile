# An image of `dd-node`: docs/deploying.md says how to build and run it.
# Building it requires BuildKit (`docker buildx`), for the cache mounts and Dockerfile.dockerignore.
FROM rust:1.100-alpine AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --release --locked --package dd-extension --features node --bin dd-node && \
    cp target/release/dd-node /dd-node && \
    cargo run --locked --package notices > THIRD-PARTY-NOTICES

FROM alpine:3
# Volumes that are mounted here for the first time get the owner of the folder.
RUN adduser -D -H -u 7400 dd-node && install -d -m 700 -o dd-node -g dd-node /data /certs
COPY --from=build /dd-node /usr/local/bin/dd-node
COPY --from=build /source/LICENSE-* /source/THIRD-PARTY-NOTICES /usr/share/doc/dd-node/
# A number, so that Kubernetes sees that it is not root.
USER 7400
# The status page shows all keys and values, so it stays within the container. Metrics and probes are for others too.
# [::] covers both IPv4 and IPv6, and works on a host that has only one of them.
# `--in-memory` overrides the data directory.
ENV DD_NODE_LISTEN=[::]:7400 DD_NODE_DATA=/data DD_NODE_STATUS=localhost:8080 DD_NODE_METRICS=[::]:7480
VOLUME /data
EXPOSE 7400/udp 7480/tcp
# /healthz answers 503 while the node waits for a new cluster. `-Y off` bypasses any `http_proxy`.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
    CMD ["wget", "-q", "-Y", "off", "-O", "/dev/null", "http://127.0.0.1:7480/healthz"]
ENTRYPOINT ["dd-node"]
