# docker build -t eddyline . && docker run -e EDDYLINE_ROOT_PASSWORD=... -p 4566:4566 -p 4567:4567 eddyline standalone --pg-listen 0.0.0.0:4566 --http-listen 0.0.0.0:4567
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist --bin eddyline && strip target/dist/eddyline

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates libssl3 zlib1g && rm -rf /var/lib/apt/lists/* \
    && useradd --system --create-home --home-dir /var/lib/eddyline eddyline && install -d -o eddyline /store
COPY --from=build /src/target/dist/eddyline /usr/local/bin/eddyline
USER eddyline
WORKDIR /var/lib/eddyline
ENTRYPOINT ["eddyline"]
