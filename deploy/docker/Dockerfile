# syntax=docker/dockerfile:1
# Run from the repository root: docker build -f deploy/docker/Dockerfile -t caucus .
FROM rust:1.100.1-bookworm AS build
# `--build-arg options=--quick` halves the build time and produces a slower binary.
ARG options=
# `--build-arg SOURCE_COMMIT=$(git rev-parse HEAD)` records the commit, because the build context has no Git directory.
ARG SOURCE_COMMIT=
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
COPY . /src
# The RocksDB library and cargo's artifacts are cached for the next build.
RUN --mount=type=cache,target=/cache --mount=type=cache,target=/usr/local/cargo/registry \
    export XDG_CACHE_HOME=/cache CARGO_TARGET_DIR=/cache/target DPKG_DEB_COMPRESSOR_TYPE=none \
    && toolchains=$(/src/deploy/local/toolchains) && PATH=$toolchains:$PATH /src/deploy/local/package $options /out

FROM debian:bookworm-slim
# The S3 client for backups needs root certificates. A new volume takes the owner and the mode of its mount point.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 7400 --create-home --home-dir /var/lib/caucus caucus \
    && install --directory --owner=caucus --group=caucus --mode=0700 /var/lib/caucus /var/lib/caucus-secret
COPY --from=build /out/caucus /usr/local/bin/caucus
COPY --from=build /out/caucus.toml /etc/caucus/reference.toml
USER caucus
VOLUME /var/lib/caucus
EXPOSE 7400 7401 7402
ENV CAUCUS_NODE_DATA_DIR=/var/lib/caucus/data
ENTRYPOINT ["caucus"]
CMD ["server"]
