# Publishes a release when its tag is pushed (docs/internals/releases.md).
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
  packages: write
jobs:
  release:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Name the image
        run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
      # In Debian 12, so that the binaries also run with the older C library of RHEL 9.
      - name: Build the files
        run: |
          docker run --rm --env IMAGE --volume "$PWD:/src" --workdir /src rust:1.100-bookworm sh -ec '
            apt-get update
            apt-get install -y --no-install-recommends rpm gcc-aarch64-linux-gnu libc6-dev-arm64-cross
            git config --global --add safe.directory /src
            rustup target add aarch64-unknown-linux-gnu
            cargo xtask release --image "$IMAGE"'
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      # The unpacked archive takes the place of the Dockerfile's stage `build`.
      - name: Build and push the image
        run: |
          version="${GITHUB_REF_NAME#v}"
          for architecture in amd64 arm64; do
            folder="ashlar-$version-linux-$architecture"
            tar -xf "target/release-files/$folder.tar.gz" -C "$RUNNER_TEMP"
            docker buildx build --push --platform "linux/$architecture" --tag "$IMAGE:$version-$architecture" \
              --build-context "build=$RUNNER_TEMP/$folder" .
            docker run --rm --platform "linux/$architecture" --entrypoint ashlar "$IMAGE:$version-$architecture" --version
          done
          docker buildx imagetools create --tag "$IMAGE:$version" "$IMAGE:$version-amd64" "$IMAGE:$version-arm64"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## / { sections++; next } sections == 1' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" |
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file - target/release-files/*
