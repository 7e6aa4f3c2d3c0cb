# docker build -f contrib/docker/Dockerfile -t rumormill:0.3.0 .
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile small --bins

FROM debian:bookworm-slim
RUN useradd --system --uid 10001 --home-dir /data rumormill && install -d -o rumormill -g rumormill /data
COPY --from=build /src/target/small/seed /src/target/small/peer /usr/local/bin/
USER 10001
WORKDIR /data
VOLUME /data
# The log also goes to the terminal, so a container needs no log file.
ENV RUMORMILL_DATA_DIR=/data RUMORMILL_LOG_FILE=/dev/null
# Without arguments the peer joins a network without seeds. Set SOCKET_ADDRESS and VIEW.
CMD ["peer"]
