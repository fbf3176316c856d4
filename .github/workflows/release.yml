name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v7
      - name: Compare the tag with the sources
        id: names
        run: |
          version=${GITHUB_REF_NAME#v}
          sed '/^$/q' Cargo.toml | grep -xF "version = \"$version\"" ||
            { echo "::error::The version in Cargo.toml is not $version."; exit 1; }
          grep -xF "## $version" CHANGELOG.md ||
            { echo "::error::CHANGELOG.md has no heading \"## $version\". Is it still marked as unreleased?"; exit 1; }
          echo "version=$version" >>"$GITHUB_OUTPUT"
          echo "image=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"

  files:
    needs: check
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The program needs the C library that it was built with, or a newer one. Debian 12 is also the image's base.
    container:
      image: rust:1.100-bookworm
      options: --init
    env:
      CARGO_INCREMENTAL: 0
      IMAGE: ${{ needs.check.outputs.image }}
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/conda-install python "python=$(cat .python-version)" >>"$GITHUB_PATH"
      # The gate runs only on x86-64.
      - if: matrix.arch == 'arm64'
        run: cargo test --locked
      - run: packaging/release --image "$IMAGE"
      - name: Install and run the tarball and the package
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends redis-tools ./target/dist/*.deb
          packaging/smoke-test /usr/bin/pontoon
          tar -xf target/dist/*.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir
          packaging/smoke-test /usr/local/bin/pontoon
      - uses: actions/upload-artifact@v7
        with:
          name: files-${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error

  image:
    needs: [check, files]
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    permissions:
      contents: read
      packages: write
    env:
      PACKAGE: pontoon_${{ needs.check.outputs.version }}_${{ matrix.arch }}.deb
      TAG: ${{ needs.check.outputs.image }}:${{ needs.check.outputs.version }}-${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: files-${{ matrix.arch }}
          path: dist
      - name: Build the image from the package
        run: |
          docker build -f packaging/container/Containerfile --build-arg PACKAGE="$PACKAGE" -t "$TAG" \
            --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" dist
      - name: Run the image
        timeout-minutes: 5
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends redis-tools
          docker run --detach --name pontoon -p 127.0.0.1:6379:6379 "$TAG" dev --listen 0.0.0.0:6379
          trap 'docker logs pontoon' EXIT
          until url=$(docker logs pontoon | awk '$1 == "url" { print $2 }') && [ -n "$url" ]; do sleep 1; done
          until [ "$(redis-cli --no-auth-warning -u "$url" set greeting hello)" = OK ]; do sleep 1; done
          reply=$(redis-cli get greeting)
          [[ $reply = NOAUTH* ]] || { echo "::error::A client without the password got: $reply"; exit 1; }
          docker exec pontoon test -s /usr/share/pontoon/licenses/crates.txt
          docker stop pontoon
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: docker push "$TAG"

  publish:
    needs: [check, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.check.outputs.version }}
      TAG: ${{ needs.check.outputs.image }}:${{ needs.check.outputs.version }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: files-*
      - name: Merge the files of both architectures
        run: |
          mkdir dist
          for directory in files-*; do
            (cd "$directory" && sha256sum --check SHA256SUMS)
            # Both have the same chart.
            cp "$directory"/pontoon* dist
          done
          cd dist
          sha256sum pontoon* >SHA256SUMS
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: docker buildx imagetools create --tag "$TAG" "$TAG-amd64" "$TAG-arm64"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "Pontoon $VERSION" \
            --notes "Read the [changelog]($changelog) before you upgrade. The image is \`$TAG\`."
