# From the repository's root: docker build -f ops/deploy/Dockerfile -t ringwood .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked

FROM debian:bookworm-slim
RUN useradd --uid 7401 --user-group --no-create-home ringwood \
    && install -d -o ringwood -g ringwood /var/lib/ringwood
COPY --from=build /source/target/release/ringwood /usr/local/bin/
# For HTTPS to an OIDC provider or to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY ops/deploy/entrypoint /usr/local/bin/ringwood-entrypoint
USER 7401:7401
VOLUME /var/lib/ringwood
EXPOSE 7401/tcp 7401/udp 9092/tcp 9094/tcp 9401/tcp
ENTRYPOINT ["ringwood-entrypoint"]
CMD ["serve", "--http", "0.0.0.0:9401"]
