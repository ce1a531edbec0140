# Builds the files of a release, and keeps them as artifacts. It publishes nothing.
name: wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  source:
    name: source package and plain wheel
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: pipx run build
      - name: The tag names the package's version
        if: github.ref_type == 'tag'
        run: ls "dist/raftkv-${GITHUB_REF_NAME#v}.tar.gz"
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
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: python -m pip install cibuildwheel==4.4.0
      # Building from the source package also shows that it is complete.
      - run: python -m cibuildwheel --output-dir wheels raftkv-*.tar.gz
        env:
          CIBW_BUILD: cp31[0-5]-*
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
