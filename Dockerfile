# One image for every role: `docker build --build-arg BOWLINE_COMMIT=$(git rev-parse HEAD) -t bowline .`

FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
# The build context has no Git history.
ARG BOWLINE_COMMIT=
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo build --release --locked --package bowline-cli \
    && install -D --strip target/release/bowline /built/bowline

FROM debian:bookworm-slim
ARG VERSION=0.6.0
LABEL org.opencontainers.image.title="bowline" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
# Health checks use curl; the Casper sidecar's runbook uses ping and nc.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl iputils-ping netcat-openbsd \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --system --gid 10001 bowline \
    && useradd --system --uid 10001 --gid bowline --no-create-home --home-dir /var/lib/bowline bowline \
    && install --directory /etc/bowline \
    && install --directory --owner bowline --group bowline --mode 0700 /var/lib/bowline /var/backups/bowline /data/sidecar
COPY --from=build /built/bowline /usr/local/bin/bowline
RUN for name in stateset-sequencer-admin accumen accucli accustress caxton; do ln -s bowline "/usr/local/bin/$name"; done \
    && ln -s /usr/local/bin/bowline /usr/bin/casper-sidecar
# Commands follow this link to the store of a Casper sidecar, if its settings file is mounted.
RUN ln -s /etc/casper-sidecar/config.toml /var/lib/bowline/casper-sidecar.toml
# Without a mode, the file would keep the permissions that the checkout's umask gave it.
COPY --chmod=0644 config/runbook.yaml /etc/bowline/runbook.yaml
ENV BOWLINE_DATA=/var/lib/bowline BOWLINE_LOG_OUTPUT=stdout
USER bowline
WORKDIR /var/lib/bowline
EXPOSE 7946 8080 42069
STOPSIGNAL SIGTERM
ENTRYPOINT ["bowline"]
CMD ["serve", "--config", "/etc/bowline/runbook.yaml"]
