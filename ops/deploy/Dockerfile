# From the repository's root: docker build -f ops/deploy/Dockerfile -t ringwood .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
# The caches keep the compiled dependencies. Cargo goes by modification times, and the cache may come from
# another checkout, so all of our own files count as changed.
RUN --mount=type=cache,id=ringwood-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=ringwood-target,target=/target,sharing=locked \
    find . -type f -exec touch {} + \
    && cargo build --release --locked --target-dir /target \
    && cp /target/release/ringwood /ringwood

FROM debian:bookworm-slim
# Any user can create its data directory in a new volume.
RUN useradd --uid 7401 --user-group --no-create-home ringwood \
    && install -d -o ringwood -g ringwood -m 1777 /var/lib/ringwood
COPY --from=build /ringwood /usr/local/bin/
# For HTTPS to an OIDC provider or to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY ops/deploy/entrypoint /usr/local/bin/ringwood-entrypoint
COPY ops/deploy/ready /usr/local/bin/ringwood-ready
USER 7401:7401
VOLUME /var/lib/ringwood
EXPOSE 7401/tcp 7401/udp 9092/tcp 9094/tcp 9401/tcp
HEALTHCHECK --interval=5s --timeout=6s --start-period=10m CMD ["ringwood-entrypoint", "health"]
ENTRYPOINT ["ringwood-entrypoint"]
CMD ["serve", "--http", "0.0.0.0:9401"]
