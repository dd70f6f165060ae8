# Container image for a cmkms replica. It needs only the package and its locked dependencies: no pip, compiler or shell.
# Builds are reproducible: `buildah build --timestamp 0` yields the same digest (or, in Docker's format, the same layers).
#
#   docker build --build-arg VERSION="$(release/version.py)" -t cmkms .
#   docker run --rm -it -v cmkms:/var/lib/cmkms cmkms init --standalone
#   docker run -d --name cmkms --restart=always --read-only --cap-drop=ALL --security-opt=no-new-privileges \
#       --ulimit core=0 --network=host --ipc=host -v cmkms:/var/lib/cmkms cmkms
#
# For a cluster, see configs/compose.yaml or configs/kubernetes. Each replica needs its own volume for its home, because
# the guard refuses to run on a container's ephemeral overlay file system.
# Without a container runtime, tests/support/packaging/dockerfile_steps.py runs the steps below in a chroot.

# Pinned by digest for reproducibility, and updated for each release (see CONTRIBUTING.md).
ARG BASE_IMAGE=python:3.15-slim-bookworm@sha256:96599df822d0e1c6bb700014a05c7f3c8cabc6e0f7ff3c4f9f69cee033b4b5d9

FROM ${BASE_IMAGE} AS build
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONHASHSEED=0
WORKDIR /src
COPY requirements/build.txt requirements/runtime.txt requirements/
RUN python3 -m venv /opt/build
RUN /opt/build/bin/python -m pip install --require-hashes --only-binary :all: -r requirements/build.txt
# Install hash-pinned wheels. pysyncobj has none, so it is built from source with the setuptools in build.txt.
RUN /opt/build/bin/python -m pip wheel --require-hashes --only-binary :all: --no-binary pysyncobj --no-build-isolation \
    --wheel-dir /dist -r requirements/runtime.txt
COPY pyproject.toml README.md LICENSE ./
COPY release/build_hook.py release/version.py release/
COPY cmkms cmkms
# The build context has no git history, so without this argument `cmkms version` cannot name the commit.
ARG VERSION
RUN CMKMS_BUILD_VERSION="$VERSION" /opt/build/bin/python -m hatchling build --target wheel --directory /dist
RUN python3 -m venv /opt/cmkms
RUN /opt/cmkms/bin/python -m pip install --no-compile --no-index --find-links /dist 'cmkms[aws,pkcs11,secrets]'
RUN /opt/cmkms/bin/python -m pip uninstall --yes setuptools pip
# The root file system is read-only at run time, so compile the bytecode now, without timestamps.
RUN /opt/cmkms/bin/python -m compileall -q --invalidation-mode unchecked-hash /opt/cmkms/lib
RUN /opt/cmkms/bin/cmkms version

FROM ${BASE_IMAGE}
# A numeric user needs no entry in /etc/passwd, and lets Kubernetes verify runAsNonRoot.
RUN install -d -o 65532 -g 65532 -m 0700 /var/lib/cmkms
COPY --from=build /opt/cmkms /opt/cmkms
ENV PATH=/opt/cmkms/bin:/usr/local/bin:/usr/bin:/bin \
    HOME=/var/lib/cmkms \
    CMKMS_HOME=/var/lib/cmkms \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
# Unlike Docker and Podman, containerd leaves no sign that this is a container, where advice for systemd does not apply.
ENV container=oci
USER 65532:65532
WORKDIR /var/lib/cmkms
VOLUME ["/var/lib/cmkms"]
# 8080 serves the health check, status and metrics, and 9430 is the peer port.
EXPOSE 8080 9430
STOPSIGNAL SIGTERM
# This only checks that the event loop is alive; /status and /metrics report whether the replica can sign. It probes a replica
# through its home, a relay at its --http-addr and a key server on its default port. Set HEALTHCHECK_URL to override that.
HEALTHCHECK --interval=10s --timeout=3s --start-period=5s --retries=3 CMD ["python3", "-m", "cmkms.alive"]
ENTRYPOINT ["cmkms"]
CMD ["start"]
