# The two routers of the demo `own-router`. The binary is only there to enroll them.
ARG PILOTHOUSE_IMAGE=pilothouse:dev
ARG PYTHON_IMAGE=python:3.13-slim

FROM ${PILOTHOUSE_IMAGE} AS pilothouse

FROM ${PYTHON_IMAGE}
WORKDIR /routers
COPY proto/examples/python/requirements.txt .
RUN python3 -m pip install --quiet --no-cache-dir --disable-pip-version-check --requirement requirements.txt
COPY proto/router.proto proto/examples/python/router.py docker/demos/protocol_1.py ./
RUN python3 -m grpc_tools.protoc -I . --python_out=. --grpc_python_out=. router.proto
COPY --from=pilothouse /pilothouse /
COPY --from=pilothouse --chown=65532:65532 /data /data
USER 65532:65532
