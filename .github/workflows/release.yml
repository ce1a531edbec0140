# Builds the packages and the image. On a tag, it creates the release with the packages. It then publishes the image, the
# chart and the Python package, each if the repository's variable PUBLISH_IMAGE, PUBLISH_CHART or PUBLISH_PYPI is `true`.
# On a branch, it only keeps the packages as artifacts.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  source:
    name: source package and plain wheel
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: pipx run build
      - run: helm package deploy/helm --destination dist
      - name: The package, the chart and the changelog have the tag's version
        if: github.ref_type == 'tag'
        run: |
          ls "dist/raftkv-${GITHUB_REF_NAME#v}".{tar.gz,tgz}
          grep --fixed-strings --line-regexp "## ${GITHUB_REF_NAME#v}" CHANGELOG.md
      - uses: actions/upload-artifact@v7
        with:
          name: source
          path: dist/

  compiled:
    name: compiled wheels on ${{ matrix.os }}
    needs: source
    runs-on: ${{ matrix.os }}
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: source
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m pip install cibuildwheel==4.4.0
      # Building from the source package also shows that it is complete.
      - run: python -m cibuildwheel --output-dir wheels raftkv-*.tar.gz
        env:
          CIBW_BUILD: cp315-*
          CIBW_SKIP: "*-musllinux_*"
          CIBW_ENVIRONMENT: RAFTKV_COMPILE=yes
          CIBW_TEST_COMMAND: >-
            raftkv --version | grep compiled &&
            python -c "import raftkv; node = raftkv.RaftNode(1, ['127.0.0.1:2379'], 'data'); client = node.client();
            client.set('k', 'v'); assert client.get('k') == b'v'; node.close()"
      - uses: actions/upload-artifact@v7
        with:
          name: compiled-${{ matrix.os }}
          path: wheels/*.whl

  # Each architecture has its own runner, since the compiler is far slower under emulation.
  image:
    name: image for ${{ matrix.architecture }}
    needs: source
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: amd64, os: ubuntu-24.04 }
          - { architecture: arm64, os: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Build the image
        run: |
          docker build -f deploy/Dockerfile -t raftkv \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" .
      - name: A node is compiled, and stores a key
        timeout-minutes: 3
        run: |
          docker run --rm raftkv --version | grep compiled
          docker run --detach --name node -e RAFTKV_ID=1 -e RAFTKV_MEMBERS=127.0.0.1:50051 raftkv
          trap 'docker logs node' EXIT
          docker exec node python -c "import raftkv; client = raftkv.Client('127.0.0.1:50051', timeout=60)
          client.set('k', 'v'); assert client.get('k') == b'v'"
          docker exec node raftkv-node --health
      - name: Push the commit's image, unless an earlier run has done so
        if: github.ref_type == 'tag' && vars.PUBLISH_IMAGE == 'true'
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
          TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$GITHUB_SHA-$ARCHITECTURE
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          if ! docker buildx imagetools inspect "$image"; then
            docker tag raftkv "$image"
            docker push "$image"
          fi

  release:
    needs: [compiled, image]
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - name: Create the release, or complete an existing one
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          tag=$GITHUB_REF_NAME tree=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          assets=$(gh release view "$tag" --json assets --jq '.assets[].name') ||
            gh release create "$tag" --draft --verify-tag --title "raftkv ${tag#v}" \
              --notes "Read [the changelog]($tree/CHANGELOG.md) before you [upgrade]($tree/docs/operating/upgrading.md)."
          # The checksums are uploaded last, so a release that has them is complete.
          if [[ $assets != *SHA256SUMS* ]]; then
            sha256sum raftkv-* >SHA256SUMS
            gh release upload "$tag" --clobber raftkv-*
            gh release upload "$tag" SHA256SUMS
          fi
          gh release edit "$tag" --draft=false

  # There is no tag `latest`: a restart of a member must not upgrade it.
  manifest:
    name: one tag for both architectures
    needs: release
    if: github.ref_type == 'tag' && vars.PUBLISH_IMAGE == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      packages: write
    steps:
      - name: Give the commit's images the version's tag
        env:
          TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker buildx imagetools create --tag "$image:${GITHUB_REF_NAME#v}" "$image:$GITHUB_SHA"-{amd64,arm64}

  # This job and the next take the release's files, not the artifacts: a repeated run builds others, which would not
  # match the published checksums.
  chart:
    name: chart in the registry
    needs: release
    if: github.ref_type == 'tag' && vars.PUBLISH_CHART == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      packages: write
    steps:
      - name: Push the chart, unless an earlier run has done so
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          # Without /charts, the chart would take the image's name and tag.
          charts=oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts version=${GITHUB_REF_NAME#v}
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          if ! helm show chart "$charts/raftkv" --version "$version"; then
            gh release download "$GITHUB_REF_NAME" --pattern "raftkv-$version.tgz"
            helm push "raftkv-$version.tgz" "$charts"
          fi

  # Only this job can get PyPI's token, and it runs none of the repository's code.
  pypi:
    name: package on PyPI
    needs: release
    if: github.ref_type == 'tag' && vars.PUBLISH_PYPI == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi
    permissions:
      contents: read
      id-token: write
    steps:
      - run: gh release download "$GITHUB_REF_NAME" --dir dist --pattern '*.whl' --pattern '*.tar.gz'
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          skip-existing: true # so that a repeated run completes the upload
