# Builds a node from this checkout:  docker build -t ringkv .
#
#   docker run -d -p 127.0.0.1:7400:7400 -p 127.0.0.1:7379:7379 -v ringkv:/data -v ./secret:/secret:ro ringkv --secret-file /secret
#
# scripts/deploy/ has clusters of three such containers. The file `secret` holds what clients must say; user 10001 must be able to read
# it. Where the container may not use io_uring (Docker's own rules forbid it), the node runs on epoll; --security-opt seccomp=unconfined
# gives it io_uring.
FROM rust:1.100-trixie AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --release --package ringkv --bin ringkv \
    && install -D target/release/ringkv /out/ringkv

FROM debian:trixie-slim
RUN useradd --uid 10001 --create-home --home-dir /data ringkv
COPY --from=build /out/ringkv /usr/local/bin/ringkv
COPY LICENSE-MIT LICENSE-APACHE /usr/share/doc/ringkv/
USER ringkv
VOLUME /data
EXPOSE 7400 7379 7480 7490 7490/udp 26379
STOPSIGNAL SIGTERM
ENTRYPOINT ["ringkv", "--data", "/data/node", "--host", "0.0.0.0"]
