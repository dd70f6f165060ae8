"""Run the steps of a Dockerfile in a chroot, for hosts without a container engine.

This implements only the instructions that our Dockerfile uses, and rejects the rest. Each stage gets an empty root in
which read-only mounts of the host's programs stand in for the base image, so absolute paths, COPY between stages, users
and a read-only root behave as they do in an image. It requires root. No image is built, so it cannot verify that the
real base image contains what the steps need.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path

STEP_LIMIT_SECONDS = 300.0
# Host directories that stand in for the base image. /etc provides the resolver and CA certificates.
HOST_DIRECTORIES = ("bin", "etc", "lib", "lib64", "sbin", "usr")
SEARCH_PATH = f"{sys.base_prefix}/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Pass on the host's package index and proxy settings, as a container engine would provide them in a real build.
PASSED_ON = re.compile(r"PIP_\w+|SSL_CERT_\w+|REQUESTS_CA_BUNDLE|(?:https?|no)_proxy", re.IGNORECASE)
# The argument that each instruction may have. Options, variables and shell forms are rejected unless listed here.
SUPPORTED = {
    "FROM": r"(\$\{BASE_IMAGE\}|debian:\S+)( AS \w+)?",
    "ARG": r"BASE_IMAGE=python:\S+|\w+",
    "RUN": r"(?!--|\[|.*<<).+",
    "COPY": r"(--from=\w+ )?[\w./]+( [\w./]+)+",
    "ENV": r"(\w+=[^\s$]+ *)+",
    "WORKDIR": r"/[\w/]*",
    "USER": r"\d+:\d+",
    "VOLUME": r"\[.*\]",
    "ENTRYPOINT": r"\[.*\]",
    "CMD": r"\[.*\]",
    "HEALTHCHECK": r"(--(interval|timeout|start-period|retries)=\w+ )*CMD \[.*\]",
    "EXPOSE": r"[\d ]+",
    "STOPSIGNAL": "SIGTERM",
}
# In their supported forms, these only choose the base image, document a port or restate a default.
FOR_THE_ENGINE = frozenset({"ARG", "EXPOSE", "STOPSIGNAL"})
APT_INSTALL = re.compile(
    r"apt-get update && apt-get install --yes --no-install-recommends ([\w -]+) && rm -rf /var/lib/apt/lists/\*"
)


class DockerfileError(Exception):
    """A step failed, or the Dockerfile uses an unsupported instruction."""


@dataclass(frozen=True, slots=True)
class Instruction:
    """A Dockerfile instruction, with continuation lines joined."""

    keyword: str
    argument: str


@dataclass(slots=True)
class Stage:
    """A build stage, with the settings that its instructions have made so far."""

    name: str
    root: Path
    environment: dict[str, str] = field(default_factory=dict)
    directory: str = "/"
    user: str = "0:0"
    volumes: list[str] = field(default_factory=list)
    entrypoint: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    health_check: list[str] = field(default_factory=list)


def why_not_here():
    """Return the reason that the steps cannot run on this host, or an empty string if they can."""
    if os.geteuid() != 0:
        return "chroot and mounts need root"
    if not all(shutil.which(program) for program in ("unshare", "mount", "chroot")):
        return "unshare, mount and chroot are needed"
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode != 0:
        return "this kernel or container does not let us have mounts of our own"
    return ""


def parse(text):
    """Split a Dockerfile into instructions, dropping comments. Raises DockerfileError for an unsupported one."""
    lines = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    joined = re.sub(r"\\\n\s*", "", "\n".join(lines))
    instructions = []
    for line in filter(None, map(str.strip, joined.splitlines())):
        keyword, _, argument = line.partition(" ")
        if keyword.upper() not in SUPPORTED or not re.fullmatch(SUPPORTED[keyword.upper()], argument.strip()):
            raise DockerfileError(f"{line}: this runner does not implement that instruction or form")
        instructions.append(Instruction(keyword.upper(), argument.strip()))
    return instructions


def build(dockerfile, roots, **arguments):
    """Run every step of `dockerfile` and return the last stage.

    The Dockerfile's directory is the build context, and the stages are created under `roots`. `arguments` are the
    values of `--build-arg`.
    """
    stages = []
    for instruction in parse(dockerfile.read_text(encoding="utf-8")):
        if instruction.keyword == "FROM":
            stages.append(_new_stage(instruction, roots / str(len(stages))))
        elif instruction.keyword == "ARG" and instruction.argument in arguments:
            stages[-1].environment[instruction.argument] = arguments[instruction.argument]
        elif instruction.keyword not in FOR_THE_ENGINE:
            if not stages:
                raise DockerfileError(f"{instruction.keyword} before the first FROM")
            _run(instruction, stages, dockerfile.parent)
    if not stages:
        raise DockerfileError(f"{dockerfile}: no FROM in it")
    return stages[-1]


def start(stage, command, volumes, *, where=(), output=subprocess.PIPE, **environment):
    """Start `command` as a container engine would with `--read-only`, `--env` and `volumes`.

    The returned process is the command itself rather than a wrapper shell, so it receives signals directly.

    Args:
        volumes: A path to mount on the first VOLUME, or a mapping from mount points to paths.
        where: A command prefix, such as `nsenter ...`, that runs the command elsewhere.
    """
    stage = replace(stage, environment=stage.environment | environment)
    volumes = {stage.volumes[0]: volumes} if isinstance(volumes, Path) else volumes
    mounts = [f"mount --bind {_quoted(source)} {_quoted(stage.root, target)}" for target, source in volumes.items()]
    return _start(stage, command, mounts, locked=True, where=where, output=output)


def _new_stage(instruction, root):
    root.mkdir(parents=True)
    for name in HOST_DIRECTORIES:
        host = Path("/", name)
        if host.is_symlink():
            (root / name).symlink_to(host.readlink())
        elif host.is_dir():
            (root / name).mkdir()
    for name in ("dev", "proc", "tmp", "opt", "var/lib", sys.base_prefix.lstrip("/")):
        (root / name).mkdir(parents=True, exist_ok=True)
    (root / "tmp").chmod(0o1777)
    return Stage(instruction.argument.rpartition(" AS ")[2], root)


def _run(instruction, stages, context):  # noqa: C901 - one case for each instruction
    """Execute one instruction in the last of `stages`."""
    stage = stages[-1]
    argument = instruction.argument
    match instruction.keyword:
        case "RUN" if packages := APT_INSTALL.fullmatch(argument):
            # The host's programs stand in for the base image, so the packages must be installed there.
            subprocess.run(["dpkg", "--status", *packages[1].split()], check=True, stdout=subprocess.DEVNULL)
        case "RUN":
            print(f"[{stage.name}] RUN {argument}", flush=True)
            _finish(_start(stage, ["sh", "-ec", argument], []), argument)
        case "COPY":
            print(f"[{stage.name}] COPY {argument}", flush=True)
            _copy(shlex.split(argument), stages, context)
        case "ENV":
            stage.environment |= dict(word.split("=", 1) for word in shlex.split(argument))
        case "WORKDIR":
            stage.directory = argument
            Path(f"{stage.root}{argument}").mkdir(parents=True, exist_ok=True)
        case "USER":
            stage.user = argument
        case "VOLUME":
            stage.volumes = json.loads(argument)
        case "ENTRYPOINT":
            stage.entrypoint = json.loads(argument)
        case "CMD":
            stage.command = json.loads(argument)
        case "HEALTHCHECK":
            stage.health_check = json.loads(argument.partition("CMD ")[2])


def _copy(words, stages, context):
    """Execute `COPY [--from=STAGE] SOURCE... TARGET`. As in Docker, a directory's contents are copied."""
    stage = stages[-1]
    source_root = context
    if words[0].startswith("--from="):
        name = words.pop(0).removeprefix("--from=")
        source_root = next(found.root for found in stages if found.name == name)
    *sources, target = words
    absolute = f"{stage.root}/{target}" if target.startswith("/") else f"{stage.root}{stage.directory}/{target}"
    for source in (source_root / word.lstrip("/") for word in sources):
        if source.is_dir():
            ignored = shutil.ignore_patterns("__pycache__")
            shutil.copytree(source, absolute, symlinks=True, dirs_exist_ok=True, ignore=ignored)
            continue
        into = Path(absolute, source.name) if target.endswith("/") else Path(absolute)
        into.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, into)


def _start(stage, command, mounts, *, locked=False, where=(), output=subprocess.PIPE):
    """Start `command` in the stage's root, in a private mount namespace. `locked` makes the root read-only."""
    root = _quoted(stage.root)
    lines = [f"mount --bind {root} {root}"]
    for host in (*(Path("/", name) for name in HOST_DIRECTORIES), Path(sys.base_prefix)):
        if host.is_dir() and not host.is_symlink():
            inside = _quoted(stage.root, str(host))
            lines += [f"mount --bind {_quoted(host)} {inside}", f"mount -o remount,bind,ro {inside}"]
    lines += [f"mount --rbind /{name} {_quoted(stage.root, name)}" for name in ("dev", "proc")]
    lines += mounts
    if locked:
        lines.append(f"mount -o remount,bind,ro {root}")
    environment = {name: value for name, value in os.environ.items() if PASSED_ON.fullmatch(name)}
    environment |= {"PATH": SEARCH_PATH} | stage.environment
    variables = shlex.join(f"{name}={value}" for name, value in environment.items())
    inner = shlex.join(["sh", "-ec", 'cd "$0"; exec "$@"', stage.directory, *command])
    lines.append(f"exec chroot --userspec={stage.user} {root} /usr/bin/env -i {variables} {inner}")
    words = [*where, "unshare", "--mount", "--propagation", "private", "sh", "-ec", "\n".join(lines)]
    return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, text=True)


def _finish(process, what):
    try:
        output, _ = process.communicate(timeout=STEP_LIMIT_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        raise DockerfileError(f"{what}: not done after {STEP_LIMIT_SECONDS:.0f} s") from None
    if process.returncode != 0:
        raise DockerfileError(f"{what}: exit {process.returncode}\n{output}")


def _quoted(path, inside=""):
    return shlex.quote(str(path / inside.lstrip("/")))


def main():
    """Run the Dockerfile named on the command line, or the one in the current directory."""
    reason = why_not_here()
    if reason:
        print(f"cannot run the steps here: {reason}", file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory(prefix="cmkms-image.") as roots:
        build(Path(sys.argv[1] if len(sys.argv) > 1 else "Dockerfile").resolve(), Path(roots))
    print("every step ran; no image was built")
    return 0


if __name__ == "__main__":
    sys.exit(main())
