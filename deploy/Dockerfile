# One node of raftkv. From the root of the repository: docker build -f deploy/Dockerfile -t raftkv .
ARG PYTHON=3.15

# The full image has a C compiler.
FROM python:${PYTHON} AS build
COPY . /src
# The pinned versions are those that were tested. A platform or an index may lack one of them.
ARG NOTICE="this has failed with the versions of constraints.txt; trying the ranges of pyproject.toml"
RUN PIP_BUILD_CONSTRAINT=/src/constraints.txt /src/scripts/build_wheel.sh /wheels \
    || { echo "$NOTICE" && /src/scripts/build_wheel.sh /wheels; }
RUN python3 -m venv /opt/raftkv \
    && { /opt/raftkv/bin/pip install --no-cache-dir --constraint /src/constraints.txt /wheels/*.whl \
        || { echo "$NOTICE" && /opt/raftkv/bin/pip install --no-cache-dir /wheels/*.whl; }; } \
    && /opt/raftkv/bin/pip uninstall --yes pip setuptools

FROM python:${PYTHON}-slim
COPY --from=build /opt/raftkv /opt/raftkv
# Python's own modules come uncompiled, and the node may not write there: this compiles those that it needs.
RUN /opt/raftkv/bin/raftkv-node --version && /opt/raftkv/bin/raftkv --version
# A new volume takes over the owner and the mode of this directory, and a tmpfs only its mode. With the mode of /tmp,
# the node can run as any user. Its files have the mode 600.
RUN install -d -m 1777 -o 10001 -g 10001 /data
USER 10001:10001
VOLUME /data
ENV PATH=/opt/raftkv/bin:$PATH \
    RAFTKV_DATA_DIR=/data \
    RAFTKV_ID=auto \
    RAFTKV_LISTEN=:50051
# One port serves all, unless RAFTKV_CLIENT_LISTEN=:2379 and RAFTKV_MONITORING_LISTEN=:2381 leave it to the members.
EXPOSE 50051
EXPOSE 2379 2381
HEALTHCHECK --interval=15s --timeout=10s --start-period=60s CMD ["raftkv-node", "--health"]
ENTRYPOINT ["raftkv-node"]
