"""Builds images with Docker's clients on a manager of a cluster that has one worker.

Usage: clients.py SOCKET OLD_DOCKER NEW_DOCKER FOLDER_WITH_PLUGINS [PART OF A NAME]
"""

import concurrent.futures
import glob
import io
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time
import traceback

import docker

import served

SOCKET, OLD, NEW, PLUGINS = sys.argv[1:5]
WITHIN_S = 90
SILENT = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
REGISTRY = "127.0.0.1:5000"
BASE = "FROM busybox:1.35\n"
APP = BASE + 'ARG WORD=default\nCOPY a.txt /\nRUN echo "step says $WORD" | tee /word\nCMD ["cat", "/a.txt", "/word"]\n'


class Project:
    """A folder with the usual files, and with a configuration of its own for the clients."""

    def __init__(self, name):
        self.name, self.folder = name, f"{FOLDER}/{name}/{name}"
        os.makedirs(self.folder)
        self.env = {**os.environ, "DOCKER_CONFIG": f"{FOLDER}/{name}/config", "BUILDKIT_PROGRESS": "plain"}
        self.write("../config/config.json", json.dumps({"cliPluginsExtraDirs": [PLUGINS]}))
        self.run(served.FILES)
        self.write("Dockerfile", APP)

    def write(self, path, text):
        os.makedirs(os.path.dirname(f"{self.folder}/{path}"), exist_ok=True)
        with open(f"{self.folder}/{path}", "w") as file:
            file.write(text)

    def read(self, path):
        with open(f"{self.folder}/{path}") as file:
            return file.read()

    def run(self, line, *expected, fails=False):
        """Runs shell commands, whose output must contain the expected texts."""
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = subprocess.run(["sh", "-ec", line], cwd=self.folder, env=self.env, timeout=WITHIN_S, **output)
        assert (done.returncode != 0) == fails and all(text in done.stdout for text in expected), f"{line}\n{expected}\n{done.stdout}"
        return done.stdout

    def login(self):
        self.run(f"echo secret | {OLD} login -u ada --password-stdin {REGISTRY}")


def until(what, condition):
    for _ in range(WITHIN_S * 10):
        if condition():
            return
        time.sleep(0.1)
    raise AssertionError(f"timeout: {what}")


def usual_commands(project, cli, progress, cached):
    """Runs what works alike with every client."""
    name = f"{REGISTRY}/{project.name}"
    project.run(f"{cli} build -t {name}:1 --build-arg WORD={project.name} --label by=me --iidfile ../id .", f"step says {project.name}", *progress)
    image = project.read("../id")
    project.run(f"{cli} image inspect -f '{{{{.Id}}}} {{{{.Config.Labels.by}}}}' {name}:1", f"{image} me")
    project.run(f"{cli} run --rm {name}:1", f"a\nstep says {project.name}")
    project.run(f"{cli} build --build-arg WORD={project.name} --label by=me .", cached)
    assert image in project.run(f"{cli} build -q --build-arg WORD={project.name} --label by=me .").splitlines()
    # The base of this build is only in the registry, which needs a password.
    project.login()
    project.run(f"{cli} tag {name}:1 {name}:2; {cli} push --all-tags {name}", "1: digest: sha256:", "2: digest: sha256:")
    project.run(f"{cli} rmi {name}:1 {name}:2")
    project.write("other/Second", f"FROM {name}:2\nRUN cat /word\n")
    project.run(f"{OLD} logout {REGISTRY}; {cli} build -f other/Second .", "login", fails=True)
    project.login()
    project.run(f"{cli} build -f other/Second .", f"step says {project.name}")
    project.run(f"tar -cz . | {cli} build --build-arg WORD=tar-{project.name} -", f"step says tar-{project.name}")
    project.run(f"printf '{BASE}RUN echo stdin-$((1+1)) {project.name}' | {cli} build -", "stdin-2")
    project.run(f"printf '{BASE}RUN echo last-$((1+1)); exit 3' | {cli} build -f - .", "last-2", "exit code: 3", fails=True)
    project.run(f"{cli} build -f Missing .", "Missing", fails=True)
    project.run(f"{cli} run --rm $({cli} build -q {served.URL}/context.tar.gz 2>/dev/null)", "in\n")


def session_features(project, cli):
    """Runs what needs a BuildKit session."""
    # busybox has no client for an ssh agent, so the context brings one.
    project.run("ssh-keygen -q -t ed25519 -N '' -f ../key; mkdir ssh; cp /usr/bin/ssh-add $(ldd /usr/bin/ssh-add | grep -o '/[^ ]*') ssh")
    project.write("Dockerfile", f"""{BASE}RUN --mount=type=secret,id=s --mount=type=ssh --mount=source=ssh,target=/ssh \\
    echo {project.name} $(cat /run/secrets/s) $(/ssh/ld-* --library-path /ssh /ssh/ssh-add -L) > /made
FROM scratch
COPY dir /dir
COPY --from=0 /made /
""")
    options = "--secret id=s,src=private.txt --ssh default=../key"
    project.run(f"{cli} build {options} -o ../out .; diff -r dir ../out/dir; stat -c '%a %N' ../out/dir/*", "700 '../out/dir/sub'", "-> 'in.txt'")
    assert project.read("../out/made").split()[:4] == [project.name, "private", *project.read("../key.pub").split()[:2]]
    project.run(f"{cli} build {options} -o type=tar,dest=../out.tar .; tar -xOf ../out.tar dir/sub/deep.txt", "deep\n")


def test_old_classic(project):
    progress = ["Step 3/5 : COPY a.txt /", "Successfully built ", f"Successfully tagged {REGISTRY}/{project.name}:1"]
    usual_commands(project, f"DOCKER_BUILDKIT=0 {OLD}", progress, "Using cache")


def test_old_buildkit(project):
    usual_commands(project, OLD, ["[2/3] COPY a.txt /"], "CACHED")
    session_features(project, OLD)


def test_buildx(project):
    usual_commands(project, NEW, ["[2/3] COPY a.txt /"], "CACHED")
    session_features(project, NEW)


def test_buildx_extras(project):
    project.login()
    project.run(f"{NEW} buildx ls; {NEW} buildx inspect", "running", "linux/")
    project.run(f"{NEW} build --push -t {REGISTRY}/pushed:1 --build-arg BUILDKIT_INLINE_CACHE=1 --cache-from {REGISTRY}/pushed:1 .", "pushing")
    project.run(f"{NEW} rmi {REGISTRY}/pushed:1; {NEW} pull {REGISTRY}/pushed:1")
    project.run(f"{NEW} run --rm $({NEW} build -q {served.URL}/app.git#main)", "in\n")
    project.write("Dockerfile", BASE + "RUN grep here /etc/hosts; exit 1\nCMD last\n")
    output = project.run(f"{NEW} build --add-host here:host-gateway .", "   2 | >>> RUN grep", "   3 |     CMD last", fails=True)
    assert "192.0.0.8" not in output, output
    project.run(f"echo FROM scratch >../Empty; echo USER 1 >>../Empty; {NEW} build -f ../Empty -t empty .; {NEW} inspect empty", '"User": "1"')
    project.write("Dockerfile", BASE + "ENV API_TOKEN=1\n")
    project.run(f"{NEW} build .", "SecretsUsedInArgOrEnv")
    if "--check" in project.run(f"{NEW} build --help"):
        project.run(f"{NEW} build --check .", "1 warning has been found", "2 | >>> ENV API_TOKEN=1", fails=True)
    if "--policy" in project.run(f"{NEW} build --help"):
        project.write("allow.rego", 'package docker\ndecision := {"allow": true}\n')
        for context in [".", f"{served.URL}/app.git#main", "- <Dockerfile"]:
            project.run(f"{NEW} build --policy filename=cwd://allow.rego {context}", "a build policy", fails=True)
    project.run(f"{NEW} build --build-arg BUILDKIT_SYNTAX=other/frontend .", "other/frontend", "--driver docker-container", fails=True)


def test_bake(project):
    project.write("Dockerfile", BASE + "COPY a.txt /\nRUN echo baked > /base\n")
    project.write("Child", 'FROM parent\nCOPY b.txt /\nCMD ["cat", "/base", "/b.txt"]\n')
    targets = {"base": {"labels": {"linked": "base"}, "output": ["type=cacheonly"]}}
    for name in ["one", "two"]:
        targets[name] = {"dockerfile": "Child", "contexts": {"parent": "target:base"}, "tags": [f"baked:{name}"]}
    project.write("docker-bake.json", json.dumps({"target": targets}))
    project.run(f"{NEW} buildx bake base one two; {NEW} run --rm baked:one; {NEW} run --rm baked:two", "baked\nb\nbaked\nb\n")
    until("the linked target leaves no image", lambda: not project.run(f"{NEW} images -q -f dangling=true -f label=linked"))


def test_compose_and_deploy(project):
    project.login()
    service = lambda name: {"image": f"{REGISTRY}/{name}:1", "build": {"context": ".", "args": {"WORD": name}}}
    services = {"web": service("web"), "job": service("job")}
    services["web"].update(command="sh -c 'cat /word; sleep 1000'", deploy={"placement": {"constraints": ["node.role==worker"]}})
    project.write("compose.yml", json.dumps({"version": "3.8", "services": services}))
    project.run(f"{NEW} compose build; {NEW} compose push job; {NEW} compose run --rm -T job; {NEW} compose down", "a\nstep says job")
    # The worker cannot reach the registry, and gets the image from this node.
    del services["job"]
    project.write("compose.yml", json.dumps({"version": "3.8", "services": services}))
    project.run(f"{NEW} stack deploy -c compose.yml shop")
    until("the worker runs the image", lambda: "step says web" in project.run(f"{NEW} service logs shop_web || true"))


def test_python(project):
    client = docker.DockerClient(base_url=f"unix://{SOCKET}")
    image, log = client.images.build(path=project.folder, tag=f"{REGISTRY}/python:1", buildargs={"WORD": "python"}, labels={"a": "b"})
    assert image.tags == [f"{REGISTRY}/python:1"] and image.labels == {"a": "b"}
    assert any("step says python" in line.get("stream", "") for line in log)
    assert client.containers.run(image.id, remove=True) == b"a\nstep says python\n"
    client.login("ada", "secret", registry=REGISTRY)
    assert "error" not in client.images.push(f"{REGISTRY}/python:1")
    client.images.build(fileobj=io.BytesIO(f"FROM {REGISTRY}/python:1\nUSER 1".encode()), pull=True, quiet=True)
    try:
        client.images.build(fileobj=io.BytesIO(f"{BASE}RUN exit 3".encode()))
        raise AssertionError("the build must fail")
    except docker.errors.BuildError as error:
        assert "The command '/bin/sh -c exit 3' returned a non-zero code: 3" in error.msg, error.msg
    settings = lambda word: io.BytesIO(f"{BASE}ENV A=python\nRUN echo python\nLABEL a={word}".encode())
    logs = [client.images.build(fileobj=settings(word))[1] for word in "aab"]
    assert [sum("Using cache" in line.get("stream", "") for line in log) for log in logs] == [0, 3, 2]


def test_cancel(project):
    for number, cli in enumerate([f"DOCKER_BUILDKIT=0 exec {OLD}", f"exec {OLD}", f"exec {PLUGINS}/docker-buildx"]):
        command = f"sleep {os.getpid()}{number}"
        is_running = lambda: subprocess.run(["pgrep", "-fx", command], stdout=subprocess.DEVNULL).returncode == 0
        project.write("Dockerfile", f"{BASE}RUN {command}\n")
        client = subprocess.Popen(["sh", "-c", f"{cli} build -q ."], cwd=project.folder, env=project.env, **SILENT)
        until(f"{cli}: the step runs", is_running)
        client.send_signal(signal.SIGTERM)
        assert client.wait(WITHIN_S) != 0
        until(f"{cli}: the step ends", lambda: not is_running())


def ci_job(project):
    """Runs alone, because it empties the node's cache between builds."""
    project.login()
    random = "RUN cat /proc/sys/kernel/random/uuid"
    project.write("Dockerfile", f"FROM busybox:1.35 AS make\n{random} > /made; touch /private\n{BASE}COPY a.txt /\n{random} > /own; rm /bin/yes\nCOPY --from=make /made /\n")
    project.write("Cross", f"FROM --platform=$BUILDPLATFORM busybox:1.35\nARG TARGETARCH\n{random} > /id; echo $TARGETARCH > /arch\n")
    metadata = lambda: json.loads(project.read("../meta.json"))
    accept = "Accept: application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json"
    registry = lambda path, options="": project.run(f"curl -sS --noproxy '*' -u ada:secret {options} -H '{accept}' http://{REGISTRY}/v2/{path}")

    def fresh(line, *expected):
        """Builds on a node without cache and images, and returns the random numbers of both stages."""
        project.run("rswarm builder prune -af")
        project.run(f"{line} -t ci-result .", *expected)
        return project.run("rswarm run --rm ci-result sh -c 'test ! -e /bin/yes && cat /made /own'; rswarm image rm ci-result >/dev/null").split()

    for name, cli in [("own", "rswarm build"), ("buildx", f"{NEW} buildx build")]:
        image, folder = f"{REGISTRY}/ci-{name}", f"../{name}"
        targets = f"--cache-to type=registry,ref={image}:max,mode=max --cache-to type=local,dest={folder}"
        made, own = fresh(f"{cli} {targets} --cache-from {image}:max", f"cannot use the cache {image}:max")
        assert fresh(f"{cli} --cache-from type=registry,ref={image}:max") == [made, own]
        again = fresh(f"{cli} --cache-from type=local,src={folder}")
        assert again[0] != made and again[1] == own, "mode=min has only the last stage"
        project.write("a.txt", name)
        again = fresh(f"{cli} --cache-from {image}:max")
        assert again[0] == made and again[1] != own, "a changed file runs the steps after it"

        # The pushed image is its own cache, and the metadata has the registry's digest.
        project.run(f"{cli} -t {image}:1 --push --build-arg BUILDKIT_INLINE_CACHE=1 --metadata-file ../meta.json .; rswarm image rm {image}:1")
        assert metadata()["containerimage.digest"] in registry(f"ci-{name}/manifests/1", "-I")
        assert fresh(f"{cli} --cache-from {image}:1")[1] == again[1]

        project.run(f"{cli} -f Cross --platform linux/amd64,linux/s390x -t {image}:2 --push --metadata-file ../meta.json .", "[linux/s390x ")
        index = json.loads(registry(f"ci-{name}/manifests/2"))
        assert [entry["platform"]["architecture"] for entry in index["manifests"]] == ["amd64", "s390x"], index
        assert metadata()["containerimage.digest"] in registry(f"ci-{name}/manifests/2", "-I")
        project.run(f"{cli} -f Cross -o type=oci,dest=../image.tar .; tar -tf ../image.tar", "index.json")
        project.run(f"{cli} --cache-to type=s3,bucket=a,region=b .", "type=s3", fails=True)

    # The worker builds, and the manager exports. Layers that are swapped in the folder never reach an image.
    made, own = fresh("rswarm build --on w1 --cache-to type=local,dest=../far,mode=max")
    assert fresh("rswarm build --cache-from type=local,src=../far") == [made, own]
    layers = [path for path in glob.glob(f"{project.folder}/../far/blobs/sha256/*") if pathlib.Path(path).read_bytes()[:1] != b"{"]
    for one, other in zip([*layers, "../spare"], ["../spare", *layers]):
        project.run(f"mv {one} {other}")
    assert not {made, own} & {*fresh("rswarm build -q --cache-from type=local,src=../far", "cannot use the cache ../far")}

    both = "-f Cross --platform linux/amd64,linux/s390x"
    project.run(f"rswarm build {both} --on w1 -o type=image,name={REGISTRY}/ci-digest,push-by-digest=true,push=true --metadata-file ../meta.json .")
    project.run(f"rswarm run --rm {REGISTRY}/ci-digest@{metadata()['containerimage.digest']} test -s /arch")
    assert "manifests" in json.loads(registry(f"ci-digest/manifests/{metadata()['containerimage.digest']}"))
    assert not json.loads(registry("ci-digest/tags/list")).get("tags")
    project.write("Cross", 'FROM scratch\nCOPY a.txt /\nRUN ["/a.txt"]\n')
    if not glob.glob("/proc/sys/fs/binfmt_misc/*s390x"):
        assert "1/2] COPY" not in project.run(f"rswarm build {both} .", "no active node", "cannot run programs for linux/s390x", fails=True)


def prune(project):
    """Runs alone, because it removes the cache of other builds."""
    client = docker.DockerClient(base_url=f"unix://{SOCKET}")
    kinds = lambda: {record["Type"] for record in client.df()["BuildCache"]}
    project.run(f"{NEW} build .; {NEW} buildx du; {OLD} system df", "Reclaimable:", "Build Cache")
    project.run(f"{NEW} builder prune -af --filter until=1h; {OLD} builder prune -af --filter until=1h")
    assert kinds() == {"regular", "source.local"}, kinds()
    project.run(f"{NEW} builder prune -af --filter type=source.local", "Total:")
    assert kinds() == {"regular"}, kinds()
    project.run(f"{OLD} builder prune -af", "Deleted build cache objects:")
    assert not kinds(), kinds()


def passes(test):
    began = time.monotonic()
    try:
        test(Project(test.__name__.removeprefix("test_").replace("_", "-")))
    except Exception:
        print(f"FAILED {test.__name__}\n{traceback.format_exc()}", file=sys.stderr)
        return False
    print(f"ok {test.__name__} {time.monotonic() - began:.1f} s", file=sys.stderr)
    return True


def start_registry():
    subprocess.run(["htpasswd", "-Bbc", f"{FOLDER}/passwords", "ada", "secret"], check=True, stderr=subprocess.DEVNULL)
    config = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": f"{FOLDER}/registry"}}, "http": {"addr": REGISTRY}}
    config["auth"] = {"htpasswd": {"realm": "test", "path": f"{FOLDER}/passwords"}}
    with open(f"{FOLDER}/registry.yml", "w") as file:
        json.dump(config, file)
    return subprocess.Popen(["docker-registry", "serve", f"{FOLDER}/registry.yml"], **SILENT)


with tempfile.TemporaryDirectory() as FOLDER:
    os.environ.update(DOCKER_HOST=f"unix://{SOCKET}", BUILDX_GIT_INFO="0")
    served.serve(f"{FOLDER}/served")
    registry = start_registry()
    try:
        until("the registry answers", lambda: subprocess.run(["curl", "-so", os.devnull, "--noproxy", "*", f"http://{REGISTRY}"]).returncode == 0)
        tests = [test for name, test in globals().items() if name.startswith("test_") and "".join(sys.argv[5:]) in name]
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            results = [*pool.map(passes, tests), passes(ci_job), passes(prune)]
    finally:
        registry.kill()
sys.exit(not all(results))
