# The image for all Ashlar components: one binary, a shell, and the tools that a client needs to mount.
#
# `docker-compose up` builds it from the sources, which needs internet access. Offline,
# docker/offline.sh builds an image of the same name from this host's files. With `--build-context build=FOLDER`, the binary
# comes from the unpacked archive of a release.
ARG RUNTIME_IMAGE=debian:bookworm-slim
ARG BUILD_IMAGE=rust:1.100-bookworm

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
# Shown by `ashlar --version`: the image is built without the git history.
ARG ASHLAR_COMMIT
RUN cargo build --locked --release && cp target/release/ashlar /usr/bin/

FROM ${RUNTIME_IMAGE}
RUN apt-get update \
  && apt-get install -y --no-install-recommends ca-certificates curl e2fsprogs xfsprogs mount fuse3 \
  && rm -rf /var/lib/apt/lists/*
COPY --from=build /usr/bin/ashlar /usr/bin/ashlar
COPY docker/entry.sh docker/client.sh /usr/share/ashlar/
ENTRYPOINT ["/bin/sh", "/usr/share/ashlar/entry.sh"]
