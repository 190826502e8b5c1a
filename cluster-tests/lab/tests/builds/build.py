"""Builds the Dockerfiles in cases.txt with buildx, and describes the images.

Usage: build.py SOCKET BUILDX [PART OF A NAME]

A case starts with `=== NAME OPTIONS`, followed by its Dockerfile. Two sections with shell commands may follow: `--- setup`
runs in the context before the build. `--- again OPTIONS` runs after it, and is followed by a second build.
"""

import concurrent.futures
import http.client
import io
import json
import os
import re
import socket
import subprocess
import sys
import tarfile
import tempfile

import served

SOCKET, BUILDX = sys.argv[1:3]
AT_ONCE = 4
# Content is shown up to this size. Times are shown if a case has set them, which makes them earlier than this one.
CONTENT_BYTES_MAX = 400
TIME_MAX = 1_500_000_000
KINDS = {b"0": "file", b"1": "hardlink", b"2": "symlink", b"3": "char", b"4": "block", b"5": "folder", b"6": "fifo"}


def saved(image):
    """Returns an image's configuration and its layers."""
    connection = http.client.HTTPConnection("docker")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(SOCKET)
    connection.request("GET", f"/images/{image}/get")
    archive = tarfile.open(fileobj=io.BytesIO(connection.getresponse().read()))
    (manifest,) = json.load(archive.extractfile("manifest.json"))
    return json.load(archive.extractfile(manifest["Config"])), [archive.extractfile(name) for name in manifest["Layers"] or []]


def time(text):
    return f" at {text}" if text and "1971" < text < "2017" else ""


def files(layer):
    layer = tarfile.open(fileobj=layer)
    members = {os.path.normpath("/" + member.name): member for member in layer}
    members.pop("/", None)
    # BuildKit lists these unchanged folders after a RUN, because it has created and removed mount points in them.
    for folder in ["/etc", "/run"]:
        if not any(name.startswith(f"{folder}/") for name in members):
            members.pop(folder, None)
    for name, member in sorted(members.items()):
        if "/.wh." in name:
            yield name
            continue
        line = f"{name} {KINDS[member.type]} {member.mode & 0o7777:o} {member.uid}:{member.gid}"
        if member.issym() or member.islnk():
            line += f" -> {member.linkname}"
        elif member.ischr():
            line += f" {member.devmajor},{member.devminor}"
        elif member.isfile() and not name.startswith("/etc/"):
            line += " " + repr(layer.extractfile(member).read())[1:] if member.size <= CONTENT_BYTES_MAX else " large"
            line += f" at {int(member.mtime)}" if member.mtime < TIME_MAX else ""
        yield line


def describe(image):
    """Returns the lines for an image, without the parts that it shares with busybox."""
    config, layers = saved(image)
    is_on_base = config["rootfs"].get("diff_ids", [])[:1] == BASE["rootfs"]["diff_ids"] if layers else False
    yield ("from busybox" if is_on_base else "from scratch") + (time(config.get("created")) if config != BASE else "")
    if config.get("author"):
        yield f"author {config['author']}"
    for key, value in sorted(config["config"].items()):
        if value and not (is_on_base and value == BASE["config"].get(key)):
            yield f"config {key} {json.dumps(value, sort_keys=True)}"
    yield from (f"config {key} removed" for key, value in BASE["config"].items() if is_on_base and value and not config["config"].get(key))
    for number, step in enumerate(config.get("history", [])[len(BASE.get("history", [])) if is_on_base else 0 :], 1):
        command = step["created_by"].replace(config["architecture"], "ARCH")
        kind = "empty" if step.get("empty_layer") else "layer"
        yield f"history {number} {kind} {json.dumps(command, ensure_ascii=False)}{time(step.get('created'))}"
    for number, layer in enumerate(layers[1:] if is_on_base else layers, 1):
        yield from [f"layer {number} {line}" for line in files(layer)] or [f"layer {number} is empty"]


def build(context, options):
    """Returns the id of the image, or None if the build fails, and the progress."""
    command = [BUILDX, "build", "--progress", "plain", "--iidfile", "../id", *options.split(), "."]
    built = subprocess.run(command, cwd=context, capture_output=True, text=True, errors="replace")
    return open(f"{context}/../id").read() if built.returncode == 0 else None, built.stderr


def run(case):
    parts = re.split(r"^--- ", case, flags=re.M)
    head, _, dockerfile = parts[0].partition("\n")
    name, _, options = head.partition(" ")
    sections = {part.split()[0]: part.partition("\n") for part in parts[1:]}
    context = f"{FOLDER}/{name}/{name}"
    os.makedirs(context)
    with open(f"{context}/Dockerfile", "w") as file:
        file.write(dockerfile.rstrip("\n") + "\n")
    # The file `name` keeps a case from using the cache of another one.
    setup = f'{served.FILES}build() {{ {BUILDX} build -q "$@"; }}\n' + (f"echo {name} > name\n" if "again" in sections else "")
    subprocess.run(["sh", "-c", setup + sections.get("setup", [""])[-1]], cwd=context, check=True, stdout=subprocess.DEVNULL)
    image, progress = build(context, options)
    if image is None:
        print(f"{name}: {progress.strip().splitlines()[-1]}", file=sys.stderr)
        return [f"=== {name}", " ".join(["fails", *(f"in line {line}" for line in re.findall(r"(\d+) \| >>>", progress))])]
    lines = [f"=== {name}", *describe(image)]
    if "again" in sections:
        head, _, change = sections["again"]
        subprocess.run(["sh", "-ec", change], cwd=context, check=True)
        second, progress = build(context, head.removeprefix("again"))
        assert second, f"{name}: {progress}"
        for number, step in sorted(set(re.findall(r"^#(\d+) \[[^]]*/\d+\] ((?:COPY|RUN) .*)", progress, re.M)), key=lambda s: s[1]):
            lines.append(f"again {'cached' if f'#{number} CACHED' in progress else 'runs'} {step}")
        lines.append(f"again {'the same' if second == image else 'another'} id")
    return lines


with tempfile.TemporaryDirectory() as FOLDER:
    os.environ.update(DOCKER_HOST=f"unix://{SOCKET}", DOCKER_CONFIG=f"{FOLDER}/config", BUILDX_GIT_INFO="0")
    served.serve(f"{FOLDER}/served")
    BASE, _ = saved("busybox:1.35")
    with open(os.path.join(os.path.dirname(__file__), "cases.txt")) as file:
        cases = [case for case in re.split(r"^=== ", file.read(), flags=re.M)[1:] if "".join(sys.argv[3:]) in case.split()[0]]
    with concurrent.futures.ThreadPoolExecutor(AT_ONCE) as pool:
        for lines in pool.map(run, cases):
            print("\n".join(lines))
