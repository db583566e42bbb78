# One exactlog broker. See docs/deploy.md.
# This image's Python is built with profile-guided optimisation, which makes the broker faster.
ARG BASE=python:3.14-slim

# This stage compiles the request path, and fails if it cannot.
FROM ${BASE} AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
WORKDIR /source
COPY requirements/image.txt requirements/
RUN python3 -m venv /venv && /venv/bin/pip install --require-hashes --no-deps -r requirements/image.txt
COPY pyproject.toml hatch_build.py README.md LICENSE NOTICE ./
COPY tools tools
COPY src src
RUN EXACTLOG_COMPILE_BROKER=1 /venv/bin/pip install --no-deps --no-build-isolation . \
    && /venv/bin/pip uninstall --yes mypy hatchling editables

FROM ${BASE}
COPY --from=build /venv /venv
RUN useradd --uid 10001 --user-group --no-create-home --home-dir /data exactlog \
    && install -d -o exactlog -g exactlog /data
USER 10001:10001
WORKDIR /data
VOLUME /data
ENV PATH=/venv/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    EXACTLOG_DATA_DIR=/data/log \
    EXACTLOG_HOST=0.0.0.0 \
    EXACTLOG_ADVERTISED=127.0.0.1:9092
EXPOSE 9092 8080
# The kernel accepts connections even for a hung broker. So the check closes its half of one, and waits until the broker
# closes the other half. Unlike a Kafka request, that also works on a TLS listener and is not logged as a failed login.
HEALTHCHECK --interval=10s --start-period=30s \
    CMD ["python3", "-c", "import socket; s = socket.create_connection(('127.0.0.1', 9092), 5); s.shutdown(socket.SHUT_WR); s.recv(1)"]
ENTRYPOINT ["exactlog"]
CMD ["serve"]
